"""The pytest plugin that runs one suite (``--suite``) and reports which tests it left out."""

import gc
import math
import os
from collections import Counter
from collections.abc import Generator

import pytest

from tests.suites import selection
from tests.suites.selection import INTEGRATION, NEEDS, PRIVILEGED, QUICK, SOAK, Lists
from tests.suites.shards import Shard
from tests.suites.soak import Soak

SUMMARY = pytest.StashKey[str]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=selection.SUITES, help="run this suite only")
    parser.addoption("--matching", default="", help="with --suite: only tests whose id contains this text")
    parser.addoption("--suite-shard", type=Shard.parse, metavar="K/N", help="with --suite: only part K of N")
    parser.addoption("--long", action="store_true", help="with --suite quick: add the tests that need only time")
    parser.addoption("--order", action="store_true", help="with --suite soak: list the tests instead of running them")
    parser.addoption("--once", action="store_true", help="with --suite soak: one variant of each function not in CI")
    parser.addoption("--since", type=float, default=math.inf, help="with --suite soak: omit tests passed since then")
    parser.addoption("--minutes", type=float, default=math.inf, help="with --suite soak: start no test after this time")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if seed := os.environ.get("REQUORUM_SEED"):
        config.option.hypothesis_seed = seed
    if config.getoption("--suite") == SOAK:
        config.pluginmanager.register(Soak(config))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the collected tests and modules away from the garbage collector, which would scan them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)  # as requorum's entry point does; many tests call it in this process
        gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the markers that follow from a test's directory and fixtures."""
    if "etcd_dir" in getattr(item, "fixturenames", ()):
        item.add_marker(pytest.mark.etcd)
    if {"minio_server", "sshd_server"} & set(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.root)
    if item.nodeid.startswith("tests/lab/"):
        item.add_marker(pytest.mark.lab)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    suite, text = config.getoption("--suite"), config.getoption("--matching")
    if not suite:
        return
    lists = Lists.load()
    markers = {item.nodeid: _markers(item) for item in items}
    if config.args_source == config.ArgsSource.TESTPATHS and (faults := lists.faults(markers)):
        pytest.exit("fix tests/suites/lists.toml: " + "; ".join(faults), returncode=pytest.ExitCode.USAGE_ERROR)
    added = lists.long if config.getoption("--long") else ()
    chosen = {
        test
        for test in markers
        if selection.contains(test, text)
        and (suite in lists.suites_of(test, markers[test]) or selection.listed(test, added))
    }
    if suite == SOAK and config.getoption("--once"):
        in_ci = {selection.function_of(test) for test in markers if lists.suites_of(test, markers[test]) != {SOAK}}
        chosen = {test for test in chosen if selection.function_of(test) not in in_ci}
    summary = ""
    if suite == QUICK:
        summary = _left_out(
            [markers[test] for test in markers if test not in chosen], ".ci/run and ./dev soak run them"
        )
    elif suite == SOAK and os.geteuid() != 0:
        privileged = {test for test in chosen if PRIVILEGED & markers[test]}
        chosen -= privileged
        summary = _left_out([markers[test] for test in privileged], "run the soak as root to include them")
    if shard := config.getoption("--suite-shard"):
        chosen = shard.select({test: markers[test] for test in chosen})
    config.stash[SUMMARY] = getattr(config, "workeroutput", {})["summary"] = summary
    items[:] = [item for item in items if item.nodeid in chosen]
    if suite == INTEGRATION:  # the longest tests first, so that no worker is left alone with one at the end
        items.sort(key=lambda item: [need not in markers[item.nodeid] for need in ("kubeadm", "lab")])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turn a skip into a failure: it would hide a missing tool."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"tests must not skip; mark what this one needs instead: {report.longrepr}"
    return report


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node) -> None:
    """Take the summary from an xdist worker: the controller collects nothing."""
    if summary := getattr(node, "workeroutput", {}).get("summary"):
        node.config.stash[SUMMARY] = summary


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if summary := config.stash.get(SUMMARY, ""):
        terminalreporter.line(summary)


def default_etcd(session: pytest.Session) -> str:
    """Return the etcd version of the most demanding suite among the selected tests."""
    lists = Lists.load()
    suites = {min(lists.suites_of(item.nodeid, _markers(item)), key=selection.SUITES.index) for item in session.items}
    return selection.ETCD[max(suites, key=selection.SUITES.index)]


def _markers(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}


def _left_out(tests: list[set[str]], advice: str) -> str:
    counts = Counter(selection.need_of(markers) or "slow" for markers in tests)
    kinds = ", ".join(f"{counts[need]} {description}" for need, description in NEEDS.items() if counts[need])
    return f"left out {len(tests)} tests ({kinds}); {advice}" if tests else ""
