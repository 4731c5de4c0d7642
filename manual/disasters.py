"""Disasters by name: each is done to a real cluster, and its page shows what is typed and what is seen."""

import contextlib
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

from lab.programs import run
from manual import errors
from manual.pages import LANGUAGES, NOTICE, Both
from manual.scene import Scene, scene
from requorum.rehearsal import cluster, damage, wreck
from requorum.rehearsal.gateway import RequestFailed

LOOK = "survey --verify"


def power_cut(it: Scene) -> None:
    it.start()
    it.cut()
    it.say(
        "Every member stopped at once, and none came back. Do not restore anything yet: usually the disks are sound.",
        "所有成员同时停止，没有一个起来。先不要恢复快照：磁盘通常是完好的。",
    )
    it.type(LOOK)
    it.say(
        "The members are started on their own disks, the highest log first.",
        "各成员用自己的磁盘启动，日志最新的先启动。",
    )
    it.type("recover")


def corrupt_wal(it: Scene) -> None:
    it.start()
    it.cut()
    for member in it.members:
        wreck.flip_entry(member, 50, Random(1))
    it.say(
        "No member starts, and each logs `walpb: crc mismatch`. Do not delete the WAL: it holds the newest writes.",
        "没有成员能启动，日志里都是 `walpb: crc mismatch`。不要删除 WAL：最新的写入就在里面。",
    )
    it.type(LOOK)
    it.say("The logs can be read past the damage, to their ends.", "日志可以越过损坏处，一直读到末尾。")
    it.type("recover")


def torn_db(it: Scene) -> None:
    it.start()
    it.cut()
    for member in it.members:
        damage.both_metas_flipped(member.data_dir, Random(1))
    it.say("No member can open `member/snap/db`.", "没有成员能打开 `member/snap/db`。")
    it.type(LOOK)
    it.say(
        "Here the log goes back to its first entry, so no db is needed. An older cluster needs one sound db, or a backup.",
        "这里的日志从第一条起都在，所以不需要 db。运行更久的集群需要一个完好的 db，或者一份备份。",
    )
    it.type("recover")


def one_member_broken(it: Scene) -> None:
    it.start()
    it.cut()
    wreck.flip_entry(it.members[2], 50, Random(1))
    it.running += cluster.start(it.members[:2], it.etcd_dir)
    it.say(
        "One member does not start, and the others serve. A restore would throw away what they hold.",
        "一个成员起不来，其余的仍在服务。此时恢复快照会丢掉它们手里的数据。",
    )
    it.type("survey")
    it.say("The new member gets its data from the leader.", "新成员从 leader 那里获得数据。")
    it.type("member replace m3")


def one_host_gone(it: Scene) -> None:
    it.start()
    it.cut()
    with (it.root / "inventory.yaml").open("a") as file:
        file.write("    address: 127.0.0.1\n    port: 1\n")
    it.say("The cluster is down, and one host does not answer.", "集群已停止，并且有一台主机没有响应。")
    it.type(LOOK)
    it.say(
        "Bring it back if you can. Otherwise make sure that it is off, and not just cut off from you. Then say so.",
        "能把它救回来最好。否则先确认它确实已关机，而不只是你连不上，然后告诉 requorum。",
    )
    it.type("recover --powered-off m3", 3)


def disk_full(it: Scene) -> None:
    folder, config = it.members[1].directory, it.members[1].config.read_text()
    run(["mount", "-t", "tmpfs", "-o", "size=500m,mode=755", "tmpfs", folder])
    it.members[1].config.write_text(config)
    it.start()
    it.cut()
    run(["fallocate", "-l", str(shutil.disk_usage(folder).free), folder / "old-logs"])
    it.say(
        "The cluster is down, and on one host there is `no space left on device`.",
        "集群已停止，其中一台主机报 `no space left on device`。",
    )
    it.type(LOOK)
    it.say(
        "Make room, but never by deleting anything below `member/`. If you cannot, add `--without m2`.",
        "腾出空间，但绝不要删除 `member/` 下的任何东西。实在腾不出来，就加上 `--without m2`。",
    )
    (folder / "old-logs").unlink()
    it.type("recover")


def nospace(it: Scene) -> None:
    for member in it.members:
        member.config.write_text(f"{member.config.read_text()}quota-backend-bytes: {4 << 20}\n")
    it.start()
    with contextlib.suppress(RequestFailed):
        while True:
            it.put("/large", "x" * 40_000)
    it.cut()
    it.say(
        "Writes failed with `mvcc: database space exceeded`, and now the cluster is down. The alarm outlives every restart. "
        "(While the cluster still runs, `requorum check` prints the commands that end it.)",
        "写入报 `mvcc: database space exceeded`，随后集群停止。这个告警重启后依然存在。（如果集群还在运行，`requorum check` 会给出解除告警的命令。）",
    )
    it.type(LOOK)
    it.say(
        "The recovery makes room, disarms the alarm, and tries a write.", "恢复过程会腾出空间、解除告警，并试写一次。"
    )
    it.type("recover", 3)


def restored_wrongly(it: Scene) -> None:
    it.start()
    backup = it.backup()
    it.cut()
    for member in it.members:
        shutil.rmtree(member.data_dir)
        run([it.etcd_dir / "etcdutl", "snapshot", "restore", backup, "--data-dir", member.data_dir])
    it.say(
        "Somebody ran `etcdutl snapshot restore` on every host without `--name` and `--initial-cluster`. Started like that, "
        "each would be a cluster of its own, and look healthy.",
        "有人在每台主机上运行了 `etcdutl snapshot restore`，却没加 `--name` 和 `--initial-cluster`。这样启动后每台都会自成一个集群，而且看起来很健康。",
    )
    it.type(LOOK)
    it.say(
        "If the data dirs from before that restore still exist, put them back first: they are newer. Else name one to keep.",
        "如果那次恢复之前的数据目录还在，先把它们放回去：它们更新。否则指定要保留的那一份。",
    )
    it.type("recover --source 'm1: bare db'", 3)


def addresses_changed(it: Scene) -> None:
    it.start()
    it.cut()
    for moved in it.members:
        for member in it.members:
            new = moved.peer_url.replace("127.0.0.1", "127.0.0.2")
            member.config.write_text(member.config.read_text().replace(moved.peer_url, new))
    it.say(
        "The hosts have new addresses, and the members look for each other at the old ones, which are in their data. First put "
        "the new ones into each member's configuration and certificates.",
        "主机换了地址，而成员仍按数据里记录的旧地址互相寻找。先把新地址写进每个成员的配置和证书。",
    )
    it.type(LOOK)
    it.say("The rebuilt cluster has the addresses of the configuration.", "重建后的集群使用配置里的地址。")
    it.type("recover")


def copied_dir(it: Scene) -> None:
    it.start()
    it.cut()
    shutil.rmtree(it.members[2].data_dir)
    run(["cp", "-a", it.members[0].data_dir, it.members[2].data_dir])
    it.say(
        "Somebody copied one member's data dir over another's. Two hosts now claim to be the same member.",
        "有人用一个成员的数据目录覆盖了另一个成员的。现在两台主机都自称是同一个成员。",
    )
    it.type(LOOK)
    it.say("The others are started, and the copy is replaced.", "先启动其余成员，再替换那份拷贝。")
    it.type("recover", 3)
    it.type("member replace m3")


def only_a_backup(it: Scene) -> None:
    it.start()
    it.backup()
    it.cut()
    for member in it.members:
        shutil.rmtree(member.data_dir)
    it.say(
        "Every data dir is gone. Is a disk just not mounted? Look at that first.",
        "所有数据目录都没了。会不会只是磁盘没挂载？先确认这一点。",
    )
    it.type(LOOK)
    it.say(
        "All that was written after the backup is lost, and nothing is left that tells how much.",
        "备份之后写入的内容全部丢失，而且已经无从知道丢了多少。",
    )
    it.type("recover --snapshot backup.db", 3)


DISASTERS: dict[str, tuple[Callable[[Scene], None], Both]] = {
    "power-cut": (power_cut, ("Power cut", "断电")),
    "corrupt-wal": (corrupt_wal, ("Every WAL is corrupt", "所有 WAL 损坏")),
    "torn-db": (torn_db, ("Every db is torn", "所有 db 损坏")),
    "one-member-broken": (one_member_broken, ("One member is broken", "一个成员损坏")),
    "one-host-gone": (one_host_gone, ("One host is gone", "一台主机没了")),
    "disk-full": (disk_full, ("A disk is full", "磁盘已满")),
    "nospace": (nospace, ("NOSPACE: the quota is used up", "NOSPACE：配额用尽")),
    "restored-wrongly": (restored_wrongly, ("Restored wrongly", "快照恢复方式有误")),
    "addresses-changed": (addresses_changed, ("The addresses changed", "地址变了")),
    "copied-dir": (copied_dir, ("A data dir was copied", "数据目录被拷贝")),
    "only-a-backup": (only_a_backup, ("Only a backup is left", "只剩一份备份")),
}
_HOW = (
    (
        "This is a real run on three etcd processes, without its lines of progress. Name your own hosts with `-i INVENTORY` or "
        "`--hosts A,B,C`, and leave `--yes --confirm` out: you are asked then. [Other disasters](README.md)"
    ),
    (
        "以上是在三个真实 etcd 进程上的一次运行，省略了进度输出。用 `-i INVENTORY` 或 `--hosts A,B,C` 指定你自己的主机，"
        "并去掉 `--yes --confirm`：这样它会先征求你的同意。[其他故障](README.zh-CN.md)"
    ),
)


def pages(name: str, etcd_dir: Path) -> Iterator[tuple[str, str]]:
    """Play one, and yield its pages by their paths below ``docs``; raises RuntimeError if a write is lost."""
    story, title = DISASTERS[name]
    with scene(etcd_dir) as it:
        story(it)
        if lost := it.lost():
            raise RuntimeError(f"{name}: {lost} acknowledged writes are lost")
    for language, end in LANGUAGES.items():
        body = "\n\n".join(block[language] for block in (*it.blocks, _HOW))
        yield f"disasters/{name}{end}", f"{NOTICE}# {title[language]}\n\n{body}\n"


def index() -> Iterator[tuple[str, str]]:
    """The list of all disasters and errors."""
    for language, end in LANGUAGES.items():
        lines = [f"# {('Disasters by name', '按名称查故障')[language]}", ""]
        lines += [f"- [{title[language]}]({name}{end})" for name, (_, title) in DISASTERS.items()]
        lines += ["", f"## {('Errors by exit code', '按退出码查错误')[language]}", ""]
        lines += [
            f"- [{kind.exit_code}: {title[language]}](../errors/{name}{end})"
            for kind, (name, title, _) in errors.KINDS.items()
        ]
        yield f"disasters/README{end}", NOTICE + "\n".join(lines) + "\n"


def prose(page: str) -> str:
    """A page without what was seen."""
    return re.sub("```.*?```", "", page, flags=re.DOTALL)
