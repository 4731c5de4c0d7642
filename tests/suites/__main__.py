"""The implementation of ``./dev lint``, ``./dev test`` and ``./dev soak``, run once the environment is set up."""

import json
import os
import random
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from lab.benchmarks import baseline
from lab.machines import rootfs
from lab.programs import LabError
from lab.tools import etcds
from release import runtime
from requorum.base.errors import INTERRUPTED, RequorumError
from requorum.cli.options import parse_time
from tests.suites import branches
from tests.suites.selection import ETCD, INTEGRATION, QUICK, SOAK
from tests.suites.shards import Shard

ROOT = Path(__file__).parents[2]
RUFF = (["ruff", "check", "."], ["ruff", "format", "--check", "."])
SHELLCHECK = ["shellcheck", *sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("src/**/*.sh"))]
SLOW_LINTERS = (SHELLCHECK, ["mypy"], ["lint-imports", "--no-logo"])
PYTEST = [sys.executable, "-m", "pytest"]
COVERAGE = [sys.executable, "-m", "coverage"]
PREPARE = [sys.executable, "-m", "lab", "prepare"]
WORKERS = max(3, min(len(os.sched_getaffinity(0)), 8))
"""The number of pytest workers. It is at least three even on two cores, because some tests mostly wait."""
SLOWEST = ("--durations", "10")
TESTS_FAILED = 1
NO_TESTS = 5
"""pytest's exit code when it collects nothing."""


def run(*commands: list[str]) -> int:
    """Run commands in turn until one fails, and return its exit code."""
    interrupts = []
    signal.signal(signal.SIGINT, lambda *_: interrupts.append(1))  # the child gets Ctrl-C too, and cleans up
    try:
        for argv in commands:
            code = subprocess.run(argv, cwd=ROOT, check=False).returncode
            if code or interrupts:
                return INTERRUPTED if interrupts else code
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    return 0


def suite(name: str, workers: int = WORKERS) -> list[str]:
    """Return pytest's arguments for a suite. The results, with each test's duration, are kept in ``build/``."""
    # Only the quick suite may be reordered: the others start with what matters most.
    spread = ["--dist", "worksteal"] if name == QUICK else ["--dist", "load", "--maxschedchunk", "1"]
    return ["--suite", name, "-n", str(workers), *spread, "-q", *SLOWEST, f"--junitxml=build/{name}.xml"]


def pytest_on(python: Path, *args: str) -> list[str]:
    """Return the command that runs pytest on another Python, in an environment that is set up on first use."""
    venv = Path(sys.prefix, "others", python.parents[1].name)
    return ["env", f"REQUORUM_VENV={venv}", str(python), str(ROOT / "dev"), "test", *args]


def use_etcd(name: str) -> None:
    """Fetch a suite's etcd once, before the workers start."""
    os.environ["REQUORUM_TEST_ETCD_DIR"] = str(etcds.for_tests(ETCD[name]))


@click.group()
def main() -> None:
    pass


@main.command()
def lint() -> None:
    """Run ruff on all code, shellcheck and mypy on source code, and the import contracts."""
    sys.exit(run(*RUFF, *SLOW_LINTERS))


@main.command(context_settings={"ignore_unknown_options": True})
@click.option("--integration", is_flag=True, help="Run the integration suite on the bundled Python. Needs root.")
@click.option("--shard", type=Shard.parse, metavar="K/N", help="With --integration, run only part K of N.")
@click.option("--all", "everything", is_flag=True, help="Run every test of every suite. Takes hours.")
@click.option("--coverage", is_flag=True, help="Report each package's branch coverage. Runs no linters.")
@click.option("--append", is_flag=True, help="With --coverage, add to the earlier measurements of the same code.")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[PYTEST-ARGUMENT]...")
def test(
    integration: bool, shard: Shard | None, everything: bool, coverage: bool, append: bool, words: tuple[str, ...]
) -> None:
    """Run the linters and the quick suite. With a path or a test id, run just those tests, whatever their suite."""
    if everything and (integration or coverage):
        raise click.UsageError("--all cannot be combined with --integration or --coverage")
    if append and not coverage:
        raise click.UsageError("--append needs --coverage")
    if shard:
        if not integration:
            raise click.UsageError("--shard needs --integration")
        words = (f"--suite-shard={shard.number}/{shard.count}", *words)
    if not (integration or everything) and words:
        sys.exit(_measure(*words, append=append) if coverage else run([*PYTEST, *words]))
    os.environ.pop("REQUORUM_SEED", None)  # the gate never depends on a seed left in the shell
    if integration or everything:
        if os.geteuid() != 0:
            raise LabError("these tests need root, to make lab hosts", "rerun with sudo, or run ./dev test")
        use_etcd(SOAK if everything else INTEGRATION)
        if everything:
            sys.exit(run(*RUFF, *SLOW_LINTERS, [*PREPARE, "--all"], [*PYTEST, "-n", "2", "-q", *SLOWEST, *words]))
        if coverage:  # not on the bundled Python, which has no sqlite3 to store the measurements
            sys.exit(run(PREPARE) or _measure(*suite(INTEGRATION, 3), *words, append=append))
        bundled_python = runtime.ensure_cached() / "bin/python3"
        sys.exit(run(PREPARE, pytest_on(bundled_python, *suite(INTEGRATION, 3), *words)))
    if coverage:
        use_etcd(QUICK)
        sys.exit(_measure(*suite(QUICK), append=append))
    sys.exit(run(*RUFF) or _quick())


def _measure(*args: str, append: bool) -> int:
    """Run pytest with coverage, and print the result for each package even if some tests fail."""
    erase = [] if append else [[*COVERAGE, "erase"]]
    code = run(*erase, [*COVERAGE, "run", "-m", "pytest", *args])
    if code not in (0, TESTS_FAILED):
        return code
    report = ROOT / "build/branches.json"
    if failure := run([*COVERAGE, "combine", "-q", "--append"], [*COVERAGE, "json", "-q", "-o", str(report)]):
        return failure
    click.echo("\n".join(branches.table(json.loads(report.read_text()))))
    click.echo("to list the lines and branches that did not run: ./dev run coverage report")
    return code


def _quick() -> int:
    """Run the quick suite in parallel with the slow linters, and print their output at the end."""
    with tempfile.TemporaryFile("w+") as output:
        linters = [subprocess.Popen(argv, cwd=ROOT, stdout=output, stderr=output) for argv in SLOW_LINTERS]
        try:
            use_etcd(QUICK)
            if not (ROOT / f"build/{QUICK}.xml").exists():  # compile the tests once, not in every worker at once
                subprocess.run([*PYTEST, "--collect-only"], cwd=ROOT, capture_output=True, check=False)
            code = run([*PYTEST, *suite(QUICK)])
        finally:
            failed = [linter.args[0] for linter in linters if linter.wait()]
        output.seek(0)
        if failed:
            click.echo(output.read(), nl=False)
    if code:
        failed.append("the quick tests")
    click.echo(f"failed: {', '.join(failed)}" if failed else "all linters and quick tests passed")
    return code or bool(failed)


@main.command()
@click.option("--minutes", type=click.FloatRange(0, min_open=True), help="Start no test after this time.")
@click.option("--jobs", type=click.IntRange(1), default=2, show_default=True, help="Tests to run at once.")
@click.option("--once", is_flag=True, help="Run only one variant of each test function that CI never runs.")
@click.option("--since", callback=parse_time, metavar="TIME", help="Omit the tests that have passed since this time.")
@click.option("--list", "only_list", is_flag=True, help="Print the tests in order, and when each last passed.")
@click.argument("pattern", default="")
def soak(minutes: float | None, jobs: int, once: bool, since: float | None, only_list: bool, pattern: str) -> None:
    """Run the tests that CI leaves out, least recently passed first, with a fresh seed (or REQUORUM_SEED).

    PATTERN keeps the tests whose id contains it, such as tests/lab or test_following_hints; * matches anything.
    A complete soak ends by comparing the speed of the main commands with the last release.
    """
    seed = os.environ.setdefault("REQUORUM_SEED", str(random.SystemRandom().randrange(1 << 30)))
    if not seed.isdecimal():
        raise click.UsageError(f"REQUORUM_SEED must be a whole number, not {seed!r}")
    args = [f"--matching={pattern}", *([f"--minutes={minutes}"] if minutes else [])]
    if once:
        args.append("--once")
    if since:
        args.append(f"--since={since}")
    if only_list:
        code = run([*PYTEST, "--suite", SOAK, "--order", "-q", "--no-summary", *args])
    else:
        click.echo(f"seed {seed}")
        if os.geteuid() == 0:
            rootfs.install_programs(rootfs.REQUIRED_PROGRAMS | rootfs.TEST_PROGRAMS)
        code = run([*PYTEST, *suite(SOAK, jobs), *args])
        if not (pattern or minutes or once or since):
            code = run([sys.executable, "-m", "lab.benchmarks.bench", "--against", baseline.last_release()]) or code
    if code == NO_TESTS and since:
        click.echo(f"no soak test that matches {pattern or '*'!r} is left to run")
        return
    if code == NO_TESTS:
        raise LabError(
            f"no soak test that can run here matches {pattern!r}",
            "./dev soak --list shows them; ./dev test PATH runs tests of any suite",
        )
    sys.exit(code)


if __name__ == "__main__":
    try:
        main(prog_name="./dev")
    except (LabError, RequorumError) as err:
        sys.exit(f"error: {err}" + (f"\nhint: {err.hint}" if err.hint else ""))
