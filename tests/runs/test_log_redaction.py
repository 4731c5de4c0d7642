"""Server logs in the evidence archive contain no etcd keys."""

import json

from requorum.runs.kubernetes.redaction import redact_requests

SLOW = (
    '{"level":"warn","msg":"apply request took too long","took":"1.2s","prefix":"read-only range ",'
    '"request":"key:\\"/registry/secrets/default/db-password\\" ","response":"range_response_count:1 size:99","x":"stays"}\n'
)


def test_slow_request_warnings_are_redacted() -> None:
    redacted = redact_requests(SLOW + "plain text\n" + SLOW)
    assert "secrets" not in redacted
    assert redacted.count('"request":"(left out)"') == 2
    assert redacted.count('"x":"stays"') == 2
    assert "plain text" in redacted


TRACED = (
    '{"level":"info","caller":"traceutil/trace.go:171","msg":"trace[975348890] put","detail":"{key:/secrets/a; '
    'req_size:317; }","duration":"140.396534ms","steps":["trace[975348890] \'process raft request\'  (duration: 1ms)",'
    '"trace[975348890] \'marshal mvccpb.KeyValue\' {req_type:put; key:/secrets/a; } (duration: 2ms)"],"step_count":2}\n'
)
PLAIN_TEXT = (
    '2026-11-24 02:00:00.1 W | etcdserver: read-only range request "key:\\"/secrets/a\\" " with result '
    '"range_response_count:1 size:9" took too long (1.2s) to execute\n'
    "trace[11] range {range_begin:/secrets/a; range_end:; } (duration: 1s, start: x, )\n"
)


def test_request_traces_are_redacted() -> None:
    """etcd traces requests that take over 100 ms, and repeats their keys in the trace's steps."""
    redacted = redact_requests(TRACED + SLOW)
    assert "secrets" not in redacted
    assert '"duration":"140.396534ms"' in redacted
    assert json.loads(redacted.splitlines()[0])["step_count"] == 2


def test_plain_text_logs_and_registry_paths_are_redacted() -> None:
    """etcd 3.4 logs in plain text."""
    redacted = redact_requests(PLAIN_TEXT + "lost /registry/secrets/a; gone\n")
    assert "secrets" not in redacted
    assert "took too long (1.2s) to execute" in redacted
    assert "lost /registry/(left out); gone" in redacted


def test_truncated_line_is_redacted() -> None:
    """A line that etcd is still writing may lack its closing quote."""
    for line in (SLOW, TRACED):
        for length in range(len(line)):
            assert "secrets" not in redact_requests(line[:length]), line[:length]
