"""Follow the next action on simulated clusters, with an operator who replies at random.

``REQUORUM_SEED=N`` moves the first seed. A failure names its seed.
"""

import os
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from requorum.base.errors import Refused
from requorum.cli.commands.member import replace_member
from requorum.cli.commands.recover import recover
from requorum.plans import gates, names
from requorum.plans.choices import Exclusions
from requorum.plans.guidance.actions import NO_ANSWERS, Ask, Done, Run, Situation
from requorum.plans.guidance.next_step import next_action
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.survey.evidence.model import HostEvidence, OffHost, Unknown
from requorum.verdict.decide import decide

from .lives.backups import generate_backed_up
from .lives.evidence import survey_of
from .lives.scenarios import generate_scenario

FIRST = int(os.environ.get("REQUORUM_SEED") or 0)
CLUSTERS, SHARES, STEPS = 5000, 10, 8
BIN_DIR = "/opt/etcd"
PARTS = ("config", "deployment", "place", "process", "live", "db", "log", "tail", "around")


def draw(seed):
    """Return a survey. In some, a host is silent or blank, which the simulation of the disks does not model."""
    random = Random(seed)
    survey = survey_of((generate_scenario if seed % 4 else generate_backed_up)(seed))
    survey = replace(survey, hosts=tuple(HostEvidence(name=it.host, roles=("etcd",)) for it in survey.members))
    if len(survey.members) < 2 or random.random() > 0.2:
        return survey
    lost, blank = random.choice(survey.members), random.random() < 0.5
    unknown = Unknown(code="absent" if blank else "unreachable", unknown="not there")
    member = replace(lost, reachable=blank, absent=blank, data_dir="", **dict.fromkeys(PARTS, unknown))
    if blank:
        member = replace(member, live=Unknown(code="not-running", unknown="etcd is not installed"))
    hosts = [replace(it, unreachable="no route") if it.name == lost.host and not blank else it for it in survey.hosts]
    members = [member if other is lost else other for other in survey.members]
    # Whatever was derived from the lost disk goes with it.
    derived = dict.fromkeys(("merged", "fits", "forks", "compared", "untied", "assumed_restores"), ())
    return replace(survey, members=tuple(members), hosts=tuple(hosts), **derived)


def without_powered_off(survey, off):
    lost = [member for member in survey.members if member.host in off]
    return replace(
        survey,
        members=tuple(member for member in survey.members if member not in lost),
        hosts=tuple(host for host in survey.hosts if host.name not in off),
        powered_off=tuple(OffHost(name=member.host, address=member.host, member=member.name) for member in lost),
    )


def plan(survey, verdict, args):
    """Make the plan of a proposed command from its arguments, as the command line parses them."""
    command, rest = (recover, args[1:]) if args[0] == "recover" else (replace_member, args[2:])
    given = command.make_context(args[0], list(rest)).params
    off = names.from_survey(survey).with_other_names(given["powered_off"])
    exclusions = Exclusions(powered_off=off, without=given.get("without", ()))
    common = {"run": "r1", "bin_dir": BIN_DIR, "exclusions": exclusions}
    if args[0] == "recover":
        return make_plan(survey, verdict, source_id=given["source"], **common)
    return replace_plan(survey, verdict, given["name"], **common)


def check_proposal(now, run):
    """Check a command against its plan, and check what follows it if it changes nothing or is refused."""
    if run.args[0] == "recover" or run.args[:2] == ("member", "replace"):
        plan(now.survey, now.verdict, run.args)
    if run.args[0] == "fence":
        assert gates.members_with_leader(now.survey)
        assert not now.verdict.all_serving
    for failure in (None, Refused("refused")):
        following = next_action(replace(now, answers=now.answers.after_command(run.args, failure)))
        assert not isinstance(following, Run) or following.args != run.args
        assert following.command.args != run.args or following.command.needs


def follow(seed):
    """Reply to each action until a command is proposed. Return the kinds of the actions."""
    random, surveyed, answers, kinds = Random(seed), draw(seed), NO_ANSWERS, []
    verdicts = {}
    for _ in range(STEPS):
        off = answers.choices.powered_off
        survey = without_powered_off(surveyed, off)
        verdict = verdicts[off] = verdicts.get(off) or decide(survey)
        now = Situation(survey=survey, verdict=verdict, answers=answers, bin_dir=BIN_DIR)
        action = next_action(now)
        kinds.append(action.args[0] if isinstance(action, Run) else getattr(action, "topic", type(action).__name__))
        # The survey has just run, so it may be suggested only for after something else.
        assert action.command.args[:2] != ("survey", "--verify") or action.command.needs
        if isinstance(action, Done):
            assert verdict.has_quorum
            break
        if isinstance(action, Run):
            check_proposal(now, action)
            break
        if isinstance(action, Ask):
            assert action.topic != "source" or len(action.replies) > 1
            replies = [*action.replies.values()]
        else:
            replies = [action.done, *(way.answers for way in action.ways)]
        if not replies:
            break
        answers = random.choice(replies)
    return kinds


def follow_all(seeds):
    kinds = Counter()
    for seed in seeds:
        try:
            kinds.update(set(follow(seed)))
        except Exception as err:
            err.add_note(f"seed {seed}")
            raise
    return kinds


def test_a_sample_reaches_each_kind_of_action():
    kinds = follow_all(range(300))
    assert {"recover", "member", "fence", "source", "backup", "powered off", "Fix", "Done"} <= kinds.keys(), kinds


@pytest.mark.slow
@pytest.mark.parametrize("share", range(SHARES))
def test_no_proposal_repeats_the_last_command_or_is_refused_by_its_plan(share):
    # The seeds are consecutive, because some traits depend on a seed's remainder.
    size = CLUSTERS // SHARES
    kinds = follow_all(range(FIRST + share * size, FIRST + (share + 1) * size))
    assert kinds["recover"] > size // 4, kinds
