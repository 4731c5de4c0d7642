"""Restore Talos, which takes a plain snapshot through its API. Source: Talos's "Disaster Recovery" guide."""

from requorum.base.shell.shellwords import Line, quote
from requorum.deployments.distributions.model import NOW, Output, RestoreStep, require_intact

_TALOSCTL = 'talosctl -n "${TALOS_NODE:?}"'
_HAS_OWN_PARTITION = f"{_TALOSCTL} get volumestatus ETCD -o yaml 2>/dev/null | grep -Eq '^ *type: partition$'"
"""A test for the layout that Talos 1.14 allows. Wiping EPHEMERAL would then keep etcd's data."""


def steps(output: Output) -> tuple[RestoreStep, ...]:
    """Return the restore steps. Talos cannot rename a data dir, so each is downloaded before it is wiped."""
    return (
        RestoreStep(
            "On this machine, set TALOS_NODE to each control plane node's address in turn, then download and wipe its "
            "etcd data. Unless etcd has a partition of its own, this ERASES the whole EPHEMERAL partition (/var), so "
            "first save any volumes stored there. "
            "Skip a newly installed node.",
            (
                require_intact(output),
                Line(f'saved="etcd-${{TALOS_NODE:?}}-"{NOW}.tar.gz'),
                Line(f'(umask 077 && {_TALOSCTL} copy /var/lib/etcd - > "$saved")'),
                Line('gzip -t "$saved"'),
                Line(f"label=$({_HAS_OWN_PARTITION} && echo ETCD || echo EPHEMERAL)"),
                Line(f'{_TALOSCTL} reset --graceful=false --reboot --system-labels-to-wipe="$label"'),
            ),
        ),
        RestoreStep(
            "Wait until every control plane node shows the state Preparing.", (Line(f"{_TALOSCTL} service etcd"),)
        ),
        RestoreStep(
            "Set TALOS_RESTORE_NODE to one of the nodes, and restore the snapshot. The others join by themselves.",
            (Line(f'talosctl -n "${{TALOS_RESTORE_NODE:?}}" bootstrap {quote(f"--recover-from={output.file}")}'),),
        ),
    )
