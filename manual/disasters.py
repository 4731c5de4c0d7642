"""Generate docs/disasters by breaking real clusters and recording their recovery."""

import contextlib
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from lab.programs import run
from manual import errors
from manual.pages import LANGUAGES, Bilingual, Page, join, table
from manual.scene import Scene, temporary_scene
from requorum.etcd import server_messages
from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.gateway import RequestFailed

SURVEY = "survey --verify"


def power_cut(scene: Scene) -> None:
    scene.start()
    scene.kill()
    scene.explain(
        "All members stopped at once, and none has restarted. Do not restore a backup yet: the disks are usually "
        "intact.",
        "所有成员同时停止，且都没有重新启动。先不要从备份恢复：磁盘上的数据通常是完好的。",
    )
    scene.record(SURVEY)
    scene.explain(
        "requorum starts the members from their existing data, beginning with the most up-to-date WAL.",
        "requorum 会用现有数据启动各成员，WAL 最新的成员最先启动。",
    )
    scene.record("recover")


def corrupt_wal(scene: Scene) -> None:
    scene.start()
    scene.kill()
    for member in scene.members:
        wreck.flip_entry(member, 50, Random(1))
    scene.explain(
        "Every member fails to start with `walpb: crc mismatch`. Do not delete the WAL: it contains the newest writes.",
        "所有成员都启动失败，并报错 `walpb: crc mismatch`。不要删除 WAL：最新的写入就保存在其中。",
    )
    scene.record(SURVEY)
    scene.explain(
        "requorum reads past the damage and replays any entries that the db lacks. Here the db already has them all.",
        "requorum 会继续读取损坏位置之后的条目，并重放 db 中缺少的部分。本例中 db 已包含全部写入。",
    )
    scene.record("recover")


def torn_db(scene: Scene) -> None:
    scene.start()
    scene.kill()
    for member in scene.members:
        damage.both_metas_flipped(member.data_dir, Random(1))
    scene.explain("No member can open `member/snap/db`.", "所有成员都无法打开 `member/snap/db`。")
    scene.record(SURVEY)
    scene.explain(
        "This cluster's WAL still has every entry, so no db is needed. Once etcd has purged old WAL files, you need"
        " a db, which requorum salvages if it is damaged, or a backup.",
        "这个集群的 WAL 仍保留着全部条目，因此不需要 db。如果 etcd 已清理过旧的 WAL 文件，则需要一个 db（损坏时 requorum 会抢救）或一份备份。",
    )
    scene.record("recover")


def db_missing(scene: Scene) -> None:
    for member in scene.members:
        member.config.write_text(f"{member.config.read_text()}snapshot-count: 40\n")
    scene.start()
    scene.kill()
    for member in scene.members[:2]:
        damage.db_gone(member.data_dir, Random(1))
    scene.explain(
        "Members exit with `failed to recover v3 backend from snapshot` and `snapshot file doesn't exist`. Their dbs "
        "are missing, or older than their newest `.snap` file. Do not delete the `.snap` files or the WAL.",
        "成员报错 `failed to recover v3 backend from snapshot` 和 `snapshot file doesn't exist` 后退出。它们的 db "
        "已丢失，或比最新的 `.snap` 文件更旧。不要删除 `.snap` 文件或 WAL。",
    )
    scene.record(SURVEY)
    scene.explain(
        "requorum rebuilds the cluster from a db that is left. It can also replay the WAL onto an older db or a backup.",
        "requorum 会用剩下的 db 重建集群。它也可以在较旧的 db 或备份上重放 WAL。",
    )
    scene.record("recover")


def quorum_lost(scene: Scene) -> None:
    scene.start()
    scene.kill()
    for member in scene.members[1:]:
        shutil.rmtree(member.data_dir)
    scene.explain(
        "Two of three members have lost their data, so requests to the third fail with `etcdserver: no leader` or "
        "`etcdserver: request timed out`. If the other members are only stopped or cut off, the survey says so.",
        "三个成员中有两个丢失了数据，因此发往第三个成员的请求会报错 `etcdserver: no leader` 或 "
        "`etcdserver: request timed out`。如果其他成员只是已停止或网络不通，survey 会指出这一点。",
    )
    scene.record(SURVEY)
    scene.explain(
        "requorum rebuilds every member from the disk that is left. That member may have lagged, so the loss is "
        "unproven. If a host will not return, add `--powered-off HOST`. **A majority that was off can form the old "
        "cluster again**, so bring such hosts back one at a time, and [replace](../howto/replace-a-member.md) each "
        "member before you power on the next.",
        "requorum 会用剩下的磁盘重建所有成员。该成员可能有延迟，因此无法证明没有丢失写入。"
        "如果某台主机已无法恢复，请加上 `--powered-off HOST`。**关机的成员如果占多数，可能会重新组成旧集群**，"
        "因此请逐台开机，[替换](../howto/replace-a-member.zh-CN.md)完一个成员后再启动下一台。",
    )
    scene.record("recover", exit_code=3)


def one_member_broken(scene: Scene) -> None:
    scene.start()
    scene.kill()
    wreck.flip_entry(scene.members[2], 50, Random(1))
    scene.running += cluster.start(scene.members[:2], scene.etcd_dir)
    scene.explain(
        "One member fails to start, but the others still have quorum. Do not restore a backup: that would discard "
        "their newer writes.",
        "一个成员无法启动，但其余成员仍满足法定人数（quorum）。不要从备份恢复，否则会丢失备份之后的写入。",
    )
    scene.record("survey")
    scene.explain(
        "Replace the broken member. The new member gets its data from the leader.",
        "替换损坏的成员即可。新成员会从 leader 同步数据。",
    )
    scene.record("member replace m3")


def one_host_gone(scene: Scene) -> None:
    scene.start()
    scene.kill()
    with (scene.root / "inventory.yaml").open("a") as file:
        file.write("    address: 127.0.0.1\n    port: 1\n")
    scene.explain("The cluster is down, and one host does not respond.", "集群已停止，并且有一台主机没有响应。")
    scene.record(SURVEY)
    scene.explain(
        "Bring the host back if you can. Otherwise, make sure that it is powered off and not merely unreachable, "
        "then pass `--powered-off`.",
        "请尽量先恢复这台主机。如果做不到，务必确认它已关机，而不只是网络不通，然后加上 `--powered-off`。",
    )
    scene.record("recover --powered-off m3", exit_code=3)


def disk_full(scene: Scene) -> None:
    mount_point, config = scene.members[1].directory, scene.members[1].config.read_text()
    run(["mount", "-t", "tmpfs", "-o", "size=500m,mode=755", "tmpfs", mount_point])
    scene.members[1].config.write_text(config)
    scene.start()
    scene.kill()
    run(["fallocate", "-l", str(shutil.disk_usage(mount_point).free), mount_point / "old-logs"])
    scene.explain(
        "The cluster is down, and one host reports `no space left on device`.",
        "集群已停止，其中一台主机报错 `no space left on device`。",
    )
    scene.record(SURVEY)
    scene.explain(
        "Free up space, but never delete anything under `member/`. If you cannot free enough, add `--without m2`. "
        "In this example, deleting old log files was enough.",
        "请释放磁盘空间，但绝不要删除 `member/` 下的任何文件。如果无法释放足够的空间，可加上 `--without m2`。本例中删除旧日志文件就够了。",
    )
    (mount_point / "old-logs").unlink()
    scene.record("recover")


def disk_not_mounted(scene: Scene) -> None:
    scene.start()
    scene.kill()
    disks = {member.data_dir: member.data_dir.rename(scene.root / f"disk-{member.name}") for member in scene.members}
    (scene.root / "fstab").write_text("".join(f"LABEL=etcd {data_dir} ext4 nofail 0 2\n" for data_dir in disks))
    scene.start(writes=0)
    scene.kill()
    scene.explain(
        "The hosts booted without their data disks. etcd may have created an empty cluster on the bare mount points, "
        "so every Kubernetes object seems to be gone. Do not restore a backup: the data is still on the disks.",
        "主机启动时没有挂载数据盘。etcd 可能已在空的挂载点上创建了一个空集群，因此所有 Kubernetes 对象看起来都消失了。不要从备份恢复：数据仍在磁盘上。",
    )
    scene.record("survey")
    scene.explain(
        "Run the printed commands in order. They leave etcd stopped unless a majority serves without these members, "
        "because etcd would truncate a damaged WAL before requorum has read it. If you "
        "mount a disk under a running etcd, the survey reports `files-hidden-by-mount`, and etcd needs a restart. "
        "Until then, that member is not backed up and no backup is pruned, unless you add `--ignore-check mount`.",
        "请按顺序运行输出中的命令。除非其余成员已构成多数并在提供服务，这些命令不会启动 etcd，因为 etcd 会在 requorum 读取之前截断损坏的 WAL。"
        "如果在 etcd 运行时挂载磁盘，survey 会报告 "
        "`files-hidden-by-mount`，此时需要重启 etcd。在此之前，requorum 不会备份该成员，也不会清理任何备份，除非加上 `--ignore-check mount`。",
    )
    scene.explain(
        "What etcd wrote in the meantime is not merged into the real data. It stays underneath the mount, where "
        "`mount --bind / /mnt` shows it if the mount point is on the root file system. Once the disks are mounted, "
        "requorum starts etcd.",
        "etcd 在此期间写入的内容不会合并到真实数据中，而是留在挂载点之下。如果挂载点位于根文件系统，可以用 `mount --bind / /mnt` 查看。"
        "挂载磁盘后，由 requorum 启动 etcd。",
    )
    with contextlib.ExitStack() as mounts:
        for data_dir, disk in disks.items():
            run(["mount", "--bind", disk, data_dir])
            mounts.callback(run, ["umount", "--lazy", data_dir])
        scene.record("recover")


def nospace(scene: Scene) -> None:
    for member in scene.members:
        member.config.write_text(f"{member.config.read_text()}quota-backend-bytes: {4 << 20}\n")
    scene.start()
    with contextlib.suppress(RequestFailed):
        while True:
            scene.put("/large", "x" * 40_000)
    scene.kill()
    scene.explain(
        "Writes failed with `mvcc: database space exceeded`, and now the cluster is down. Restarting etcd does not "
        "clear the NOSPACE alarm. If your cluster is still running, use `requorum maintain` instead of the steps "
        "below.",
        "写入时报错 `mvcc: database space exceeded`，随后集群停止。重启 etcd 不会清除 NOSPACE 告警。如果集群仍在运行，请改用 `requorum maintain`，不必执行以下步骤。",
    )
    scene.record(SURVEY)
    scene.explain(
        "The recovery frees space in the db, disarms the alarm, and tests a write.",
        "恢复过程会回收 db 空间、解除告警，并验证能否写入。",
    )
    scene.record("recover", exit_code=3)


def restored_wrongly(scene: Scene) -> None:
    scene.start()
    backup = scene.save_snapshot()
    scene.kill()
    for member in scene.members:
        shutil.rmtree(member.data_dir)
        run([scene.etcd_dir / "etcdutl", "snapshot", "restore", backup, "--data-dir", member.data_dir])
    scene.explain(
        "Someone ran `etcdutl snapshot restore` on every host without `--name` and `--initial-cluster`. If started,"
        " each member would form a separate cluster that looks healthy.",
        "有人在每台主机上运行了 `etcdutl snapshot restore`，却没有指定 `--name` 和 `--initial-cluster`。如果就此启动，每个成员都会各自组成一个看似健康的集群。",
    )
    scene.record(SURVEY)
    scene.explain(
        "If the data dirs from before that restore still exist, put them back first, because they are newer. "
        "Otherwise, choose the data to keep with `--source`.",
        "如果那次恢复之前的数据目录还在，请先将其放回原处，因为其中的数据较新。否则，用 `--source` 指定要保留的数据。",
    )
    scene.record("recover --source 'm1: bare db'", exit_code=3)


def addresses_changed(scene: Scene) -> None:
    scene.start()
    scene.kill()
    for moved in scene.members:
        for member in scene.members:
            new_url = moved.peer_url.replace("127.0.0.1", "127.0.0.2")
            member.config.write_text(member.config.read_text().replace(moved.peer_url, new_url))
    scene.explain(
        "The hosts have new addresses, but the members still connect to the old peer URLs stored in their data. "
        "First update each member's configuration and certificates with the new addresses. On kubeadm, "
        "`requorum recover --change-address HOST=NEW_IP` [does that for you](../howto/kubeadm.md).",
        "主机地址已变更，但各成员仍在连接数据中记录的旧 peer URL。请先把每个成员的配置和证书更新为新地址。"
        "在 kubeadm 集群上，`requorum recover --change-address HOST=NEW_IP` 会[代你完成这一步](../howto/kubeadm.zh-CN.md)。",
    )
    scene.record(SURVEY)
    scene.explain("The rebuilt cluster uses the addresses in the configuration.", "重建后的集群会使用配置中的地址。")
    scene.record("recover")


def copied_dir(scene: Scene) -> None:
    scene.start()
    scene.kill()
    shutil.rmtree(scene.members[2].data_dir)
    run(["cp", "-a", scene.members[0].data_dir, scene.members[2].data_dir])
    scene.explain(
        "Someone copied one member's data dir over another's. Two hosts now have the same member ID.",
        "有人用一个成员的数据目录覆盖了另一个成员的数据目录，导致两台主机的成员 ID 相同。",
    )
    scene.record(SURVEY)
    scene.explain(
        "Recover the other members first, then replace the member whose data was overwritten.",
        "先恢复其余成员，再替换数据被覆盖的成员。",
    )
    scene.record("recover", exit_code=3)
    scene.record("member replace m3")


def only_a_backup(scene: Scene) -> None:
    scene.start()
    scene.save_snapshot()
    scene.kill()
    for member in scene.members:
        shutil.rmtree(member.data_dir)
    scene.explain(
        "Every data dir is missing. First check that the data disks are mounted.",
        "所有数据目录都已丢失。请先检查数据盘是否已挂载。",
    )
    scene.record(SURVEY)
    scene.explain(
        "Restore the backup. All writes made after it are lost, and no data remains to show how many there were.",
        "从备份恢复。备份之后的写入将全部丢失，而且无法确定丢失的数量。",
    )
    scene.record("recover --snapshot backup.db", exit_code=3)


@dataclass(frozen=True, slots=True)
class Disaster:
    """The definition of a disaster page.

    - ``script``: breaks the cluster, recovers it, and records the page's content
    - ``title``: the page's title
    - ``symptom``: what the operator observes, for the index
    """

    script: Callable[[Scene], None]
    title: Bilingual
    symptom: Bilingual


DISASTERS = {
    "power-cut": Disaster(
        power_cut,
        ("Power failure", "断电"),
        ("All members stopped at once, and none has restarted.", "所有成员同时停止，且都没有重新启动。"),
    ),
    "corrupt-wal": Disaster(
        corrupt_wal,
        ("Every WAL is corrupt", "所有 WAL 损坏"),
        ("etcd exits with `walpb: crc mismatch`.", "etcd 报错 `walpb: crc mismatch` 后退出。"),
    ),
    "torn-db": Disaster(
        torn_db,
        ("Every db is corrupt", "所有 db 损坏"),
        ("etcd cannot open `member/snap/db`.", "etcd 无法打开 `member/snap/db`。"),
    ),
    "db-missing": Disaster(
        db_missing,
        ("A db is missing or too old", "db 丢失或过旧"),
        ("etcd exits with `snapshot file doesn't exist`.", "etcd 报错 `snapshot file doesn't exist` 后退出。"),
    ),
    "quorum-lost": Disaster(
        quorum_lost,
        ("Most members are lost", "多数成员丢失"),
        ("Two of three members are gone, and there is no leader.", "三个成员中有两个已丢失，集群没有 leader。"),
    ),
    "one-member-broken": Disaster(
        one_member_broken,
        ("One member is broken", "单个成员损坏"),
        ("One member fails to start, but the cluster still works.", "一个成员无法启动，但集群仍可用。"),
    ),
    "one-host-gone": Disaster(
        one_host_gone,
        ("One host is lost", "一台主机失联"),
        ("The cluster is down, and ssh to one host fails.", "集群已停止，且有一台主机无法通过 ssh 连接。"),
    ),
    "disk-full": Disaster(
        disk_full,
        ("A disk is full", "磁盘已满"),
        ("etcd reports `no space left on device`.", "etcd 报错 `no space left on device`。"),
    ),
    "disk-not-mounted": Disaster(
        disk_not_mounted,
        ("The data disk is not mounted", "数据盘未挂载"),
        ("After a reboot, the cluster or its data dir is empty.", "重启后，集群或其数据目录是空的。"),
    ),
    "nospace": Disaster(
        nospace,
        ("The db quota is exceeded (NOSPACE)", "db 配额用尽（NOSPACE）"),
        ("Writes fail with `mvcc: database space exceeded`.", "写入时报错 `mvcc: database space exceeded`。"),
    ),
    "restored-wrongly": Disaster(
        restored_wrongly,
        ("A snapshot was restored incorrectly", "快照恢复方式有误"),
        ("After a manual restore, each member lists only itself.", "手动恢复后，每个成员的成员列表中只有自己。"),
    ),
    "addresses-changed": Disaster(
        addresses_changed,
        ("The hosts' addresses changed", "主机地址变更"),
        ("Members connect to old peer addresses and elect no leader.", "成员仍连接旧的 peer 地址，无法选出 leader。"),
    ),
    "copied-dir": Disaster(
        copied_dir,
        ("A data dir was overwritten with a copy", "数据目录被副本覆盖"),
        ("Two hosts have the same member ID.", "两台主机的成员 ID 相同。"),
    ),
    "only-a-backup": Disaster(
        only_a_backup,
        ("Only a backup is left", "只剩备份"),
        ("Every data dir is missing or empty.", "所有数据目录都已丢失或为空。"),
    ),
}
GUIDES: dict[str, Bilingual] = {
    "wrong-owner": ("Wrong owner", "属主错误"),
    "failed-upgrade": ("Failed upgrade", "升级失败"),
    "expired-certificate": ("Expired certificate", "证书过期"),
    "corrupt-alarm": ("Corruption alarm", "数据损坏告警"),
    "db-copy": ("Copied db", "复制的 db"),
}
"""The disasters that have a section in docs/howto/other-errors.md instead of a recording, with its heading."""
_OTHER_SYMPTOMS = (
    (
        ("etcd does not start after an upgrade.", "[Failed upgrade](../howto/other-errors.md#failed-upgrade)"),
        ("Kubernetes objects were deleted by mistake.", "[Deleted objects](../howto/deleted-objects.md)"),
    ),
    (
        ("升级后 etcd 无法启动。", "[升级失败](../howto/other-errors.zh-CN.md#升级失败)"),
        ("误删了 Kubernetes 对象。", "[找回被删除的对象](../howto/deleted-objects.zh-CN.md)"),
    ),
)
_FOOTER = (
    (
        "This output is from a real run on three etcd processes, with progress omitted. On your cluster, select the hosts "
        "with `-i INVENTORY` or `--hosts A,B,C`, and omit `--yes --confirm` so that requorum asks before it acts. "
        "See also the [other disasters](README.md)."
    ),
    (
        "以上输出来自三个 etcd 进程上的一次真实运行，省略了进度信息。在你的集群上，请用 `-i INVENTORY` 或 `--hosts A,B,C` 指定主机，"
        "并去掉 `--yes --confirm`，这样 requorum 会在操作前请求确认。另见[其他故障](README.zh-CN.md)。"
    ),
)
_INDEX_INTRODUCTION = (
    "# Disasters\n\nEach page shows a real recovery. If no symptom matches, run `requorum survey`, which changes nothing.",
    "# 故障速查\n\n每个页面都展示一次真实的恢复过程。如果没有相符的症状，请运行 `requorum survey`，它不会做任何改动。",
)


def pages(name: str, etcd_dir: Path) -> Iterator[Page]:
    """Run a disaster's script and yield its page in each language. Raises RuntimeError if a write is lost."""
    disaster = DISASTERS[name]
    with temporary_scene(etcd_dir) as scene:
        disaster.script(scene)
        if lost := scene.count_lost_writes():
            raise RuntimeError(f"{name}: {lost} acknowledged writes were lost")
    for language, suffix in LANGUAGES.items():
        blocks = [block[language] for block in (*scene.blocks, _FOOTER)]
        yield f"disasters/{name}{suffix}", join(f"# {disaster.title[language]}", *blocks)


def index() -> Iterator[Page]:
    """Yield the index of disasters and exit codes in each language."""
    for language, suffix in LANGUAGES.items():
        symptoms = [(disaster.symptom[language], _link(name, language)) for name, disaster in DISASTERS.items()]
        symptoms += _OTHER_SYMPTOMS[language]
        messages = [(f"`{message}`", _link(name, language)) for message, name in server_messages.PAGES.items()]
        exit_codes = [
            (f"[{error.exit_code}](../reference/errors.md#exit-code-{error.exit_code})", advice[language])
            for error, advice in errors.ADVICE.items()
        ]
        text = join(
            _INDEX_INTRODUCTION[language],
            table((("Symptom", "Disaster"), ("症状", "故障"))[language], symptoms),
            ("## If etcd reports an error", "## 如果 etcd 报错")[language],
            table((("Message", "Disaster"), ("报错", "故障"))[language], messages),
            ("## If requorum reports an error", "## 如果 requorum 报错")[language],
            table((("Exit code", "What to do"), ("退出码", "处理方法"))[language], exit_codes),
        )
        yield f"disasters/README{suffix}", text


def _link(name: str, language: int) -> str:
    suffix = LANGUAGES[language]
    if name in DISASTERS:
        return f"[{DISASTERS[name].title[language]}]({name}{suffix})"
    heading = GUIDES[name][language]
    return f"[{heading}](../howto/other-errors{suffix}#{heading.lower().replace(' ', '-')})"


def prose(page: str) -> str:
    """Return a page's text without its code blocks."""
    return re.sub("```.*?```", "", page, flags=re.DOTALL)
