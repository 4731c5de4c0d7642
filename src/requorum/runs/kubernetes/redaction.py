"""Remove Kubernetes keys and values from etcd's server log, so that it can be shared outside the cluster."""

import re

_STRING = r'"(?:[^"\\\n]|\\.)*"?'  # the last line may be truncated
_REDACTIONS = (
    (re.compile(rf'("(?:request|response|key|range_begin|range_end|detail)":){_STRING}'), r'\1"(left out)"'),
    (re.compile(rf'("steps":)\[(?:{_STRING},?)*\]?'), r'\1["(left out)"]'),
    (re.compile(rf"\b((?:request|result) ){_STRING}"), r'\1"(left out)"'),  # 3.4's plain text
    (re.compile(r'(\btrace\[\d+\][^{"\n]*)\{.*', re.IGNORECASE), r"\1(left out)"),
    (re.compile(r'(/registry/)[^\s"\\;,}\]]+'), r"\1(left out)"),
)
"""The patterns and replacements for slow-request warnings and traces, which contain Kubernetes keys.

See ``warnOfExpensiveRequest`` in etcdserver/util.go and ``logInfo`` in pkg/traceutil/trace.go.
"""


def redact_requests(log: str) -> str:
    """Return a server log with the details of individual requests removed."""
    for pattern, replacement in _REDACTIONS:
        log = pattern.sub(replacement, log)
    return log
