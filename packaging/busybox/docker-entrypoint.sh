#!/bin/sh
# Flags alone are for nats-server. Anything else is a command of its own.
case ${1--} in
  -*) exec nats-server "$@" ;;
  *) exec "$@" ;;
esac
