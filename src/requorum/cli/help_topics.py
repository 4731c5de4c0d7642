"""The text of ``requorum help TOPIC`` and the section 7 man pages. Lines must fit in 80 columns."""

import textwrap

from requorum.base import errors

TOPICS = {
    "verdicts": "The meaning of each verdict, and how to read it.",
    "exit-codes": "The meaning of each exit code.",
    "inventory": "How to list hosts, accept warnings and define hooks.",
    "safety": "When requorum makes changes, and how to undo them.",
}

_VERDICTS = """\
A verdict is the action that requorum recommends after reading the disks.

  healthy           Every member is serving, with no danger or alarm.
  replace members   A quorum is serving. Start or replace the other members.
                    Do not restore the cluster.
  start as is       The cluster can start from its existing data. Run
                    `requorum recover` to start it.
  rebuild           The cluster cannot start safely from its existing data. Run
                    `requorum recover` to build the most complete state
                    available and restore it on every member.
  nothing to rebuild from
                    No disk has usable data. Supply a backup with --snapshot.
  undecided         The evidence is contradictory or incomplete. Keep every
                    disk. The verdict explains what you need to find out.

The following lines appear below the verdict if they apply:

  summary:    The recommended action, or the state of the cluster.
  loss:       The writes that a recovery would lose.
  age:        When the db file to recover from was last modified. A file copy or
              a failed start also updates this time.
  refused:    Why requorum will not act on the verdict, and what to do about it.
  blocked:    A problem to fix before you run the suggested command.
  next:       The command to run next.

One more line states how certain the verdict is, or why it was reached:

  proven:     Enough voters' WALs were read in full to account for every
              acknowledged write, assuming that the disks kept all fsynced data.
  probable:   The files were only partly read. Pass --verify to read them in
              full, as plan and recover always do.
  unproven:   The cluster may have acknowledged writes that no disk shows.
  undecided:  Why requorum cannot recommend an action.
  reason:     The basis of a verdict that only reports the observed state.

On a terminal, details are omitted to fit one screen, but never a danger. Add
--explain to see them, along with the letter and code of the rule that decided
the verdict. The rules are:
"""

_CODES = """
Once a run has changed something, a failure exits with 7, never with 1 or 5.
The survey command exits with 0 regardless of the verdict. The check command
exits with 3 for warnings and 1 for a critical problem; with --nagios, it uses
the standard exit codes of monitoring plugins.

A fleet command exits with the code of its worst cluster, even if it changed
other clusters. A cluster that is down counts as 1, an overdue one as 3, one
that needs approval as 4, and one that timed out as 5."""

_INVENTORY = """\
An inventory lists the cluster's hosts. etcd's configuration is read from the
hosts each time. You can specify the hosts in three ways:

  --hosts cp1,cp2,cp3   A list of hosts, with no file. Sufficient for kubeadm.
  -i hosts.yaml         An Ansible inventory with Kubespray's groups, etcd and
                        kube_control_plane.
  ./requorum.yaml       A requorum inventory, used by default. Run
                        `requorum init` to create one.

A requorum inventory looks like this:

  schema: requorum/Inventory/v1
  cluster: production
  snapshots: [backups/monday.db]
  hosts:
    node1: {roles: [etcd, control-plane], address: 192.168.0.150, user: admin}
    node2: {roles: [etcd, control-plane], address: 192.168.0.151, user: admin}
    node3: {roles: [etcd, control-plane], address: 192.168.0.152, user: admin}
  accepted:
    known-faults: {date: 2026-12-01, reason: upgrade planned for January}

A host can also set `port`, `key`, `ssh_args`, `python`, `local` and `etcd`.
Any ssh setting that you omit comes from your ssh_config.

`accepted` silences warnings from `requorum check`. Use the name shown in
brackets after the warning, and give a date and a reason. Findings at the danger
level cannot be silenced. In an Ansible inventory, use `requorum_accepted`.

`after_recovery` lists commands to run, in order, after a recovery or startup:

  after_recovery:
    - {name: apps, command: [kubectl, apply, -k, apps], timeout: 5m}

Set a hook's `run_on` to local (the default), control-plane or a host name. In
an Ansible inventory, put the list in `requorum_after_recovery`."""

_SAFETY = """\
The survey, plan, check, status, runs and inspect commands never change a host.

`requorum recover` asks for confirmation twice:

  1. Before it stops etcd and the services that write to it. For a rebuild, it
     then builds the new data next to the old, and tests it in a temporary etcd.
  2. Before it moves any data. You confirm by typing the cluster name.

The recover command never stops a cluster that is serving. The fence, restore,
rollback and shutdown commands can, but they ask first.

Old data is set aside in DATA-DIR.requorum. Only `requorum cleanup` deletes it.

Every step is recorded in a journal, on this machine and on the hosts. After
Ctrl-C, a lost connection or a power failure, use these commands:

  requorum runs           Show how far the run got.
  requorum resume RUN     Continue the run. Add -i on another machine.
  requorum rollback RUN   Restore the previous data and configuration.

A rollback sets aside all writes accepted since the recovery, and warns you
first. It cannot restore a member that was removed from the cluster.

Use --powered-off only if you are sure that the host is off. If it is actually
running, it may have writes that the recovered cluster lacks."""


def text(topic: str) -> str:
    """Return the help text for a topic in ``TOPICS``."""
    if topic == "verdicts":
        from requorum.verdict.rules import RULES

        return "\n".join(
            [_VERDICTS, *(_item(rule.letter, f"({rule.code}) {rule.outcome}: {rule.why}") for rule in RULES)]
        )
    if topic == "exit-codes":
        return "\n".join([*(_item(str(code), meaning) for code, meaning in errors.exit_codes().items()), _CODES])
    return {"inventory": _INVENTORY, "safety": _SAFETY}[topic]


def _item(label: str, description: str) -> str:
    return textwrap.fill(
        description, 80, initial_indent=f"{label:>3}  ", subsequent_indent=" " * 5, break_on_hyphens=False
    )
