# A cluster for browsers: they connect to wss://nats.example.com without credentials, and may only subscribe to scores.>
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  name: headwater
spec:
  users:
    enabled: true
  websocket:
    # The Ingress terminates TLS.
    tls:
      enabled: false
    allowedOrigins: [https://app.example.com]
    noAuthUser: visitor
---
apiVersion: headwater.dev/v1alpha1
kind: User
metadata:
  name: visitor
spec:
  connectionTypes: [WebSocket]
  permissions:
    subscribe:
      allow: [scores.>]
  # Otherwise it could read the replies to the account's other users.
  privateInbox: true
---
# Set your controller's idle timeout above the clients' ping interval, or it closes quiet connections.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: headwater
spec:
  tls:
    - hosts: [nats.example.com]
      secretName: nats-example-com
  rules:
    - host: nats.example.com
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: headwater
                port:
                  name: websocket
