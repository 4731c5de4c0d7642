"""The search for the places that cron jobs and timers save snapshots to."""

import os
import pwd
import random
from dataclasses import replace

import pytest

from requorum.survey.evidence.leftovers import BackupJob, Leftovers, SearchedPlace
from requorum.survey.evidence.model import Unknown
from requorum.survey.readers import backup_jobs
from requorum.survey.readers.backup_scripts import find_targets
from requorum.verdict.decide import decide
from tests.helpers.evidence import member, survey

SCRIPTS = {
    'ssh db "\n etcdctl snapshot save /b/s.db"': ["/b/s.db*"],
    "etcdctl snapshot save /b/$(date +%F).db >/dev/null 2>&1": ["/b/*.db*"],
    "etcdctl --cert /c snapshot save \\\n --key /k --endpoints=x /b/`hostname`-a.db": ["/b/*-a.db*"],
    'D="${D:-/b/x-$(date "+%Y/%m")}"\nC="etcdctl --cert /c"\nif ! $C snapshot save "$D/s.db"; then exit; fi': [
        "/b/x-*/*/s.db*"
    ],
    'ROOT=/b\nrun() {\n local f="${OUT:-${ROOT}/s}.db"\n etcdctl snapshot save "$f"\n}': ["/b/s.db*"],
    "cd /b && etcdctl snapshot save s.db # snapshot save /old": ["/b/s.db*"],
    'etcdctl snapshot save "${1:-/default}/s.db"': ["/argument/s.db*"],
    '. ROOT/settings\netcdctl snapshot save "$WHERE/s.db"': ["/my backups/s.db*"],
    't=$(mktemp -d)\netcdctl snapshot save $t/s.db\ntar -czf "/b/$(date +%s).tgz" -C $t .': ["/b/*.tgz*"],
    "etcdctl snapshot save /t/s\ngzip -c /t/s > /b/s.gz\ncp /etc/hosts /other": ["/t/s*", "/b/s.gz*"],
    "docker exec db sh -c 'etcdctl snapshot save /s.db'\ndocker cp db:/s.db /b/a.db": ["/s.db*", "/b/a.db*"],
    'etcdctl snapshot save "$(pick-directory)/s.db"': [""],
    'run(["etcdctl", "snapshot", "save", path])': [""],
    "# etcdctl snapshot save /b/s.db\netcdctl defrag": [],
    'save() { etcdctl snapshot save "$1/s.db"; }\nsave /b': ["/b/s.db*"],
    'if [ "$(date +%u)" = 7 ]; then D=/w; else D=/d; fi\netcdctl snapshot save $D/s.db': ["/w/s.db*", "/d/s.db*"],
    "out=$(etcdctl snapshot save /b/s.db 2>&1) || exit": ["/b/s.db*"],
    '. "$(dirname "$0")/settings"\neval "$ETCDCTL snapshot save \'$WHERE/s.db\'"': ["/my backups/s.db*"],
    "HOME=/h\nIFS=,\netcdctl snapshot save ~/s.db": ["/h/s.db*"],
    "consul snapshot save /b/not-etcd.snap": [],
    "D=/b\r\netcdctl snapshot save $D/s.db\r": ["/b/s.db*"],
    "ssh db <<END\nD=/b\netcdctl snapshot save \\$D/s.db\nEND": ["/b/s.db*"],
    "D=/b/$(hostname)/\netcdctl snapshot save ${D%/}/s.db": ["/b/*/s.db*"],
    "for n in a b; do up $n && D=/b/$n && break; done\netcdctl snapshot save $D/s.db": ["/b/*/s.db*"],
    "n=1\nuntil etcdctl snapshot save /b/$n.db; do n=$((n + 1)); done": ["/b/1.db*", "/b/*.db*"],
    'save() { etcdctl snapshot save "$1/s.db"; }\nETCDCTL_API=3 save /b': ["/b/s.db*"],
    'etcdctl snapshot save /b/s.db || log_error "etcdctl snapshot save failed"': ["/b/s.db*"],
    "D=/d\nweekly && D=/w\na && A=1\nb && B=1\netcdctl snapshot save $D/s.db": ["/w/s.db*", "/d/s.db*"],
}


def find(root, files):
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text.replace("ROOT/", f"{root}/") + "\n")
        path.chmod(0o755)
    return backup_jobs.find(str(root), str(root))


@pytest.mark.parametrize(("script", "patterns"), SCRIPTS.items(), ids=range(len(SCRIPTS)))
def test_a_script_leads_to_its_snapshots(tmp_path, script, patterns):
    table = "0 3 * * * root test -x ROOT/save && flock -n /run/lock ROOT/save /argument >> /var/log/x 2>&1"
    jobs = find(tmp_path, {"etc/cron.d/job": table, "save": script, "settings": "WHERE='/my backups'"})
    assert [(job.pattern, bool(job.skipped)) for job in jobs] == [(pattern, not pattern) for pattern in patterns]


@pytest.mark.parametrize(
    "loop",
    [
        "while [ $# -gt 0 ]; do case $1 in -d) D=$2; shift;; -k) shift;; esac; shift; done",
        "while getopts :vk:d: o; do case $o in d) D=$OPTARG;; k) K=$OPTARG;; esac; done; shift $((OPTIND - 1))",
    ],
)
@pytest.mark.parametrize(("options", "directory"), [("", "/default"), ("-v -k 3 -d /chosen", "/chosen")])
def test_the_options_of_a_job_choose_its_directory(tmp_path, loop, options, directory):
    script = f"D=/default\n{loop}\netcdctl snapshot save $D/s.db"
    jobs = find(tmp_path, {"etc/crontab": f"@daily root ROOT/save {options}", "save": script})
    assert [job.pattern for job in jobs] == [f"{directory}/s.db*"]


@pytest.mark.parametrize(
    "files",
    [
        {"etc/crontab": "DIR = /b\n@daily root etcdctl snapshot save $DIR/$(date +\\%F).db"},
        {
            "var/spool/cron/crontabs/root": "*/5 * * * * sh ROOT/job >/log",
            "job": "etcdctl snapshot save ${1:-/b}/$N.db",
        },
        {"etc/cron.daily/job": "etcdctl snapshot save /b/$RANDOM.db"},
        {
            "etc/systemd/system/a.timer": "[Timer]\nUnit=b@x.service",
            "lib/systemd/system/b@.service": "ExecStart=/bin/sh -c 'etcdctl \\\n snapshot save ${D}/%i$$(date +%%F).db'",
            "etc/systemd/system/b@x.service.d/dir.conf": 'Environment="A=1" "D=/b"',
        },
        {
            "etc/systemd/system/a.timer": "[Timer]",
            "etc/systemd/system/a.service": "ExecStart=-/bin/etcdctl snapshot save $D/%H.db\nEnvironmentFile=-ROOT/env",
            "env": "D=/b",
        },
    ],
)
def test_each_kind_of_schedule_is_read(tmp_path, files):
    assert [(job.pattern, job.skipped) for job in find(tmp_path, files)] == [("/b/*.db*", "")]


def test_another_users_job_is_only_reported(tmp_path):
    other = "daemon" if pwd.getpwnam("nobody").pw_uid == os.geteuid() else "nobody"
    (job,) = find(tmp_path, {f"var/spool/cron/{other}": "@daily etcdctl snapshot save /b/s.db"})
    assert other in job.skipped


@pytest.mark.root
def test_a_file_that_anyone_could_have_written_is_only_reported(tmp_path):
    files = {"etc/crontab": "@daily root etcdctl snapshot save ROOT/shared/s.db", "shared/s.db": ""}
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared").chmod(0o1777)
    assert not find(tmp_path, files)[0].skipped
    os.chown(tmp_path / "shared/s.db", 65534, 65534)
    assert find(tmp_path, files)[0].skipped


def test_garbled_scripts_give_bounded_results():
    draw, text = random.Random(1), "\n".join([*SCRIPTS, "A=$A$A$A$A-" * 9])
    for _ in range(300):
        script = "".join(text[start : start + draw.randrange(60)] for start in draw.sample(range(len(text)), 20))
        assert all(0 < len(target) < 20_000 for target in find_targets(script, "/nowhere"))


@pytest.mark.parametrize(("skipped", "rule"), [("", "nothing-usable"), ("it hangs", "leftovers-not-read")])
def test_a_verdict_without_a_source_says_where_it_looked(skipped, rule):
    absent = Unknown(code="absent", unknown="gone")
    around = Leftovers(backup_jobs=(BackupJob(job="/etc/crontab", pattern="/b/*", skipped=skipped),))
    empty = survey(replace(member(1, absent, absent), around=around))
    verdict = decide(replace(empty, searched=(SearchedPlace(pattern="/place", hosts=("m1",)),)))
    texts = {finding.code: finding.text for finding in verdict.findings}
    assert (verdict.rule_code, "backup-job-skipped" in texts) == (rule, bool(skipped))
    assert "on m1 in /place" in texts["places-searched"]
