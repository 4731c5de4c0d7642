"""Restore Talos, which takes a plain snapshot through its API. Source: Talos's "Disaster Recovery" guide."""

from requorum.distributions.shell import NOW, require_intact
from requorum.distributions.values import Output, RestoreStep
from requorum.shellwords import Line, quote

_TALOSCTL = 'talosctl -n "${TALOS_NODE:?}"'


def steps(output: Output) -> tuple[RestoreStep, ...]:
    """Return the restore steps. Talos cannot rename a data dir, so each is downloaded before it is wiped."""
    return (
        RestoreStep(
            "On this machine, set TALOS_NODE to each control plane node's address in turn, then download and wipe its "
            "etcd data. This ERASES the whole EPHEMERAL partition (/var), so first save any volumes stored there. "
            "Skip a newly installed node.",
            (
                require_intact(output),
                Line(f'saved="etcd-${{TALOS_NODE:?}}-"{NOW}.tar.gz'),
                Line(f'(umask 077 && {_TALOSCTL} copy /var/lib/etcd - > "$saved")'),
                Line('gzip -t "$saved"'),
                Line(f"{_TALOSCTL} reset --graceful=false --reboot --system-labels-to-wipe=EPHEMERAL"),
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
