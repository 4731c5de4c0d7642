"""What ``requorum help TOPIC`` and the man pages of section 7 say; in lines of at most 80 characters."""

import textwrap

from requorum import errors

TOPICS = {
    "verdicts": "What each verdict means, and how sure it is.",
    "exit-codes": "What each exit code says was changed.",
    "inventory": "How to name hosts, and how to accept a warning.",
    "safety": "What is changed when, and how to get back.",
}

_VERDICTS = """\
A verdict says what the disks allow.

  healthy           Every member serves. There is nothing to do.
  replace members   A quorum serves. Start or replace the others; never restore.
  start as is       The disks need no restore: requorum recover starts them.
  rebuild           The disks cannot start. requorum recover builds the best
                    state that they hold, and gives it to every member.
  nothing to rebuild from
                    No disk holds anything usable. Name a backup: --snapshot.
  undecided         The disks contradict each other, or could not all be read.
                    Keep every disk. The verdict says what you have to find out.

How sure it is:

  proven      Enough voters' logs were read to their end that no acknowledged
              write can be anywhere else, if the disks kept what was fsynced.
  probable    It was a quick look. --verify, plan and recover read everything.
  unproven    There may have been acknowledged writes that no disk shows.
  seen        It tells what was found; there is nothing to predict.

The rules, by the letters that --explain prints:
"""

_CODES = """
Once a run has changed something, a failure ends with 7, never with 1 or 5.
survey ends with 0 whatever it finds. check ends with 3 for warnings and with 1
if something is wrong; check --nagios has the codes of monitoring plugins."""

_INVENTORY = """\
An inventory names hosts. Everything else is read from the hosts each time.

  --hosts cp1,cp2,cp3   No file at all: enough for kubeadm.
  -i hosts.yaml         Ansible's, as Kubespray has it: the groups etcd and
                        kube_control_plane.
  ./requorum.yaml       requorum's own, found without -i. requorum init writes
                        it.

  schema: requorum/Inventory/v1
  cluster: production
  snapshots: [backups/monday.db]
  hosts:
    node1: {roles: [etcd, control-plane], address: 192.168.0.150, user: admin}
    node2: {roles: [etcd, control-plane], address: 192.168.0.151, user: admin}
    node3: {roles: [etcd, control-plane], address: 192.168.0.152, user: admin}
  accepted:
    known-faults: {date: 2026-12-01, reason: we upgrade in January}

A host may also have port, key, ssh_args, python, local and etcd. What is not
given is left to your ssh_config.

accepted silences warnings of requorum check by the name that it prints in
brackets. Each needs a date and a reason. A danger cannot be silenced. In an
Ansible inventory the same goes in the variable requorum_accepted.

after_recovery lists commands to run, in order, after recover and startup:

  after_recovery:
    - {name: apps, command: [kubectl, apply, -k, apps], timeout: 5m}

run_on is local (the default), control-plane or a host. In an Ansible inventory
the list goes in the variable requorum_after_recovery."""

_SAFETY = """\
survey, plan, check, runs and inspect change nothing on any host.

recover asks twice:

  1. Before it stops etcd and what writes to it. It then builds the new state
     beside the old data, and opens it in a throwaway etcd.
  2. Before it moves any data. You answer with the cluster's name.

recover never stops a cluster that serves. fence and rollback do, and ask first.

Old data is set aside, in DATA-DIR.requorum. Only a cleanup deletes it.

Every step is written to a journal, here and on the hosts. After Ctrl-C, a lost
connection or a power cut:

  requorum runs           shows how far it came
  requorum resume RUN     goes on; with -i from any machine
  requorum rollback RUN   puts everything back

A rollback takes the writes since the recovery out of service, and says so
first. It cannot bring back a member that was removed.

--powered-off is your word that a host is off. If it runs after all, it may
hold writes that the recovered cluster lacks."""


def text(topic: str) -> str:
    """One of :data:`TOPICS`."""
    if topic == "verdicts":
        from requorum.verdict.rules import RULES

        return "\n".join([_VERDICTS, *(_item(rule.letter, f"{rule.outcome}: {rule.why}") for rule in RULES)])
    if topic == "exit-codes":
        return "\n".join([*(_item(str(code), meaning) for code, meaning in errors.exit_codes().items()), _CODES])
    return {"inventory": _INVENTORY, "safety": _SAFETY}[topic]


def _item(mark: str, words: str) -> str:
    return textwrap.fill(words, 80, initial_indent=f"{mark:>3}  ", subsequent_indent=" " * 5)
