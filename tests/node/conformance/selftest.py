"""Checks that the harness fails cases that prove nothing. `run` runs these first; they need no server."""

import socket
import time
import unittest
from collections.abc import Callable

from harness import Transcript
from lib.ports import free_port, release_ports, reserve_port
from verdict import CLEANUP, problems


def on_both_servers(case: Callable[[Transcript], object]) -> str:
    reference, ours = (Transcript("case", [], "single").run(case) for _ in range(2))
    return "\n".join(problems(reference, ours, []))


class Harness(unittest.TestCase):
    def test_equal_transcripts_pass(self) -> None:
        self.assertEqual(on_both_servers(lambda t: t.check("in order", True)), "")

    def test_the_same_exception_on_both_servers_fails(self) -> None:
        self.assertIn("ZeroDivisionError", on_both_servers(lambda t: 1 / 0))

    def test_the_same_false_condition_on_both_servers_fails(self) -> None:
        self.assertIn("UNMET in order", on_both_servers(lambda t: t.check("in order", False)))

    def test_the_same_wrong_duration_on_both_servers_fails(self) -> None:
        self.assertIn("UNMET expired", on_both_servers(lambda t: t.took("expired", time.monotonic() - 9, 1, 2)))

    def test_empty_transcripts_fail(self) -> None:
        self.assertIn("empty", on_both_servers(lambda t: None))

    def test_a_difference_passes_only_as_listed(self) -> None:
        self.assertFalse(problems(["a"], ["b"], ["-a", "+b"]))
        self.assertTrue(problems(["a"], ["b"], []))
        self.assertTrue(problems(["a"], ["c"], ["-a", "+b"]))
        self.assertTrue(problems(["a"], ["a"], ["-a", "+b"]))

    def test_lines_that_resemble_diff_headers_are_compared(self) -> None:
        self.assertTrue(problems(["-- a"], ["++ b"], []))

    def test_a_failed_cleanup_fails_even_if_it_fails_on_both_servers(self) -> None:
        self.assertTrue(problems(["a", CLEANUP], ["a", CLEANUP], []))

    def test_a_port_is_reserved_before_a_server_binds_it(self) -> None:
        self.assertFalse(reserve_port(free_port()))

    def test_a_port_that_a_rust_test_has_reserved_is_taken(self) -> None:
        release_ports([port := free_port()])
        # As in tests/cluster/src/ports.rs. A stream socket of the same name would not conflict with it.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as rust:
            rust.bind(f"\0headwater-test-port-{port}")
            self.assertFalse(reserve_port(port))
