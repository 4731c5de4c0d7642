"""Restore k3s or RKE2, which share their etcd code and take a plain snapshot.

Sources: docs/cli/etcd-snapshot.md in k3s-io/docs, and docs/datastore/backup_restore.md in rancher/rke2-docs.
"""

from requorum.base.shell.shellwords import Line, chain, line, quote
from requorum.deployments.distributions.model import Output, RestoreStep, require, require_intact, set_aside


def steps(program: str, unit: str, output: Output) -> tuple[RestoreStep, ...]:
    """Return the restore steps for ``program``, which runs as ``unit``."""
    server, config = f"{output.root}/server", f"/etc/rancher/{program}/config.yaml"
    stop, start = line("systemctl", "stop", unit), line("systemctl", "start", unit)
    if program == "rke2":  # stopping the unit leaves etcd's container running
        # The installer uses /opt/rke2 if /usr/local is read-only or a mount point. The reset needs this path too.
        stop = chain(Line('PATH="$PATH:/usr/local/bin:/opt/rke2/bin"'), stop, line("rke2-killall.sh"))
    setting = quote(f'^ *"?server"?:.*https|^[^#]*(--server|{program.upper()}_URL=.?https)')
    service = f"/etc/systemd/system/{unit}.service"
    joins = f"grep -Eqs {setting} {config} {config}.d/*.yaml {service} {service}.env"
    has_token = require(line("test", "-s", f"{server}/token"), f"{server}/token is missing")
    reset = ("--cluster-reset", f"--cluster-reset-restore-path={output.file}", "--etcd-s3=false")
    return (
        RestoreStep(f"On every server, stop {program}{' and all its pods' if program == 'rke2' else ''}.", (stop,)),
        RestoreStep(
            "On one server that has no `server:` setting, restore the snapshot. Copy it to the same path there first. "
            "If the unit passes flags to the server, such as --node-ip, add them.",
            (
                require_intact(output),
                has_token,
                require(f"! {joins}", "remove the server URL from the configuration first"),
                stop,
                set_aside(f"{server}/db/etcd"),  # a damaged db can block the restore (rke2#3719)
                line(program, "server", *reset, f"--data-dir={output.root}"),
                start,
            ),
        ),
        RestoreStep(
            f"On each other server in turn, move the old data aside and rejoin. `server:` in {config} must lead to "
            "the restored server, because a server without it starts a new, empty cluster.",
            (
                has_token,
                require(joins, f"set server: in {config} first, unless this is the restored server"),
                stop,
                set_aside(f"{server}/db/etcd"),  # as after a member removal; db/ may be a mount point
                start,
            ),
        ),
    )
