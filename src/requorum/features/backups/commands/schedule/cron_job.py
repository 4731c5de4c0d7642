"""Schedule the backups of a StatefulSet as a CronJob in its namespace, and its WAL archive as a Deployment.

The CronJob is changed only after a Job with the new settings has worked. Each version of the settings therefore has a
Secret of its own.
"""

import base64
import contextlib
import json
import secrets
from collections.abc import Iterator, Mapping
from dataclasses import replace

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.runtime.polling import attempts
from requorum.base.runtime.state import file_key
from requorum.base.serialization import yaml_writer
from requorum.features.backups import packing
from requorum.features.backups.commands.schedule import plan
from requorum.features.backups.commands.schedule.plan import ScheduleOptions
from requorum.features.backups.reports.backup_schedule import (
    BackupSchedule,
    Change,
    Outcome,
    ScheduleFile,
    State,
    Timer,
)
from requorum.features.backups.schedule import environment, node_files, units
from requorum.hosts import activity
from requorum.hosts.workloads import inheritance, pod_specs, statefulset
from requorum.hosts.workloads.kubectl import MANAGER, Kubectl, KubectlFailed, Object
from requorum.inventory import backup_section, workloads
from requorum.inventory.backups import scheme_of
from requorum.inventory.inventory import SCHEMA, Inventory
from requorum.operations import credentials
from requorum.operations.hosts import HostSelection

FIRST_JOB_SECONDS = 1800.0
_LABEL = "requorum.io/backup-of"
_ARCHIVER_LABEL = "requorum.io/archive-of"
_DIGEST = "requorum.io/settings"
_DIRECTORY = "/etc/requorum-backup"
_VARIABLE = "env."
_USER = 65532
_REQUESTS = {"cpu": "100m", "memory": "200Mi"}
_INHERITED = ("imagePullSecrets", "tolerations", "nodeSelector", "priorityClassName", "runtimeClassName")
_LONGEST_WAIT = 900
"""With a time of day, the most seconds that a due backup waits for the next Job."""
_KINDS = "cronjobs,jobs,secrets,rolebindings,roles,serviceaccounts"
_SCRIPT = 'requorum "$@" || [ $? = 3 ]'
"""A backup with warnings is still a backup, and must not be repeated as a failed Job."""


def applies_to(inventory: Inventory) -> bool:
    """Return whether a cluster's schedule is a CronJob."""
    return any(host.address.workload and host.address.workload.statefulset for host in inventory.hosts)


class Schedule:
    """The CronJob of one StatefulSet. The methods raise RequorumError."""

    def __init__(self, inventory: Inventory) -> None:
        targets = [host.address.workload for host in inventory.hosts]
        if len({target and target.statefulset for target in targets}) > 1:
            raise UsageError("a CronJob can back up only the members of one StatefulSet")
        assert targets[0]
        owner = statefulset.of(targets[0])
        self._inventory, self._kubectl, self._owner, self._first = inventory, owner.kubectl, owner, targets[0]
        short = owner.name if len(owner.name) <= 30 else f"{owner.name[:21]}-{file_key(owner.name)[:8]}"
        self._name = f"{short}-requorum-backup"
        self._archiver = f"{short}-requorum-archive"
        self._labels = {_LABEL: owner.name}
        self._selector = f"-l={_LABEL}={owner.name}"

    def install(self, at: HostSelection, options: ScheduleOptions) -> BackupSchedule:
        """Run one Job with the new settings, and then create or update the CronJob."""
        self._require_valid(options)
        old = next(iter(self._kubectl.get(f"cronjob/{self._name}")), None)
        if not (image := options.image or (old and _pod_of(old)["containers"][0]["image"])):
            hint = "push requorum's image to your registry, and pass `--image REGISTRY/requorum:VERSION`"
            raise UsageError("the CronJob needs an image", hint=hint)
        data = self._secret_data(at, options, old)
        secret = f"{self._name}-{secrets.token_hex(3)}"
        cron_job = self._cron_job(image, secret, data)
        access = [*self._access()]
        archiver = [self._deployment(cron_job)] if self._inventory.backups.archive else []
        change: Change = "updated" if old else "installed"
        names = tuple(key.removeprefix(_VARIABLE) for key in data if key.startswith(_VARIABLE))
        if options.dry_run:
            files = [
                ScheduleFile(path=f"{it['kind']}/{it['metadata']['name']}", text=json.dumps(it, indent=2))
                for it in (*access, cron_job, *archiver)
            ]
            timer = replace(self._timer(cron_job), files=(*files, ScheduleFile(path=f"Secret/{secret}")))
            return replace(self._report(replace(timer, change=change, variables=names)), dry_run=True)
        try:
            self._apply(*access)
            self._kubectl.create(self._object("v1", "Secret", name=secret, stringData=data))
            lines = self._run_once(cron_job)
        except BaseException as err:
            with contextlib.suppress(KubectlFailed):
                self._delete(*([f"secret/{secret}"] if old else [_KINDS, self._selector]))
            if isinstance(err, RequorumError):
                err.changed = "the schedule was not changed"
            raise
        self._apply(cron_job, *archiver)
        if not archiver:
            self._remove_archiver()
        self._delete("secrets", self._selector, f"--field-selector=metadata.name!={secret}")
        # The Job's exit status hides its warnings, so they are only passed on.
        notes = tuple(f"the first Job said: {line[:600]}" for line in lines if line.startswith("warning: "))
        timer = replace(self._timer(cron_job), change=change, variables=names, outcome="succeeded")
        timer = replace(timer, archiver="active" if archiver else "absent")
        return replace(self._report(timer), notes=notes)

    def show(self) -> BackupSchedule:
        """Report the CronJob and its last Job."""
        if not (found := self._kubectl.get(f"cronjob/{self._name}")):
            text = f"no CronJob backs up {self._inventory.backup_name}"
            return with_warnings(self._report(self._timer(None)), [Reason(code="not-scheduled", text=text)])
        timer, problems = self._timer(found[0]), []
        jobs = self._kubectl.get("jobs", self._selector)
        if job := max(jobs, key=lambda item: item["metadata"]["creationTimestamp"], default=None):
            timer = replace(timer, last_run=job["metadata"]["creationTimestamp"], outcome=_outcome(job))
            if timer.outcome == "failed":
                logs = self._kubectl.command("logs", f"job/{job['metadata']['name']}")
                problems.append(Reason(code="run-failed", text=f"the last Job failed; see `{logs}`"))
        timer = replace(timer, archiver=self._archiver_state())
        if timer.archiver == "inactive":
            logs = self._kubectl.command("logs", f"deployment/{self._archiver}")
            problems.append(Reason(code="timer-inactive", text=f"the archiver is not running; see `{logs}`"))
        elif timer.archiver == "absent" and self._inventory.backups.archive:
            text = "the archiver's Deployment is missing; run `requorum backup schedule`"
            problems.append(Reason(code="not-scheduled", text=text))
        if timer.state == "inactive":
            problems.append(Reason(code="timer-inactive", text=f"{timer.unit} is suspended"))
        if found[0]["metadata"].get("annotations", {}).get(_DIGEST) != self._digest():
            text = f"{timer.unit} has other settings than the inventory; run `requorum backup schedule`"
            problems.append(Reason(code="settings-changed", text=text))
        return with_warnings(self._report(timer), problems)

    def remove(self, *, dry_run: bool) -> BackupSchedule:
        """Delete the CronJob, its Jobs, its credentials and its permissions."""
        existed = bool(self._kubectl.get(f"cronjob/{self._name}"))
        if not dry_run:
            self._remove_archiver()
            self._delete(_KINDS, self._selector)
        timer = replace(self._timer(None), change="removed" if existed else "none")
        return replace(self._report(timer), dry_run=dry_run)

    def _require_valid(self, options: ScheduleOptions) -> None:
        settings = self._inventory.backups
        plan.require_schedule(settings)
        packing.parse_recipients(settings.recipients)
        if options.run_as or options.program:
            raise UsageError("--run-as and --program do not apply to a CronJob", hint="choose its image with `--image`")
        if not settings.stores or any(scheme_of(store.url) != "s3" for store in settings.stores):
            raise UsageError(
                "a CronJob can write only to S3 stores", hint="list only s3://BUCKET/PREFIX in `backups.stores`"
            )

    def _digest(self) -> str:
        inventory = self._inventory
        return file_key(repr(backup_section.to_entry(inventory.backups)), *(host.name for host in inventory.hosts))

    def _secret_data(self, at: HostSelection, options: ScheduleOptions, old: Object | None) -> dict[str, str]:
        """Return the inventory, the CA files and the variables. Those of an earlier installation are kept."""
        saved = self._kubectl.get(f"secret/{_pod_of(old)['volumes'][0]['secret']['secretName']}") if old else []
        kept = {key: base64.b64decode(raw).decode() for item in saved for key, raw in item.get("data", {}).items()}
        variables = {key.removeprefix(_VARIABLE): text for key, text in kept.items() if key.startswith(_VARIABLE)}
        files, backups = node_files.portable_stores(self._inventory, None, _DIRECTORY)
        login, pem = credentials.resolve(at.etcd_auth, {}), "etcd-client.pem"
        if text := login.pem if login else kept.get(pem):
            files[pem] = text
            login = login and replace(login, cert=f"{_DIRECTORY}/{pem}", key=f"{_DIRECTORY}/{pem}")
        given = environment.read_file(options.env_file) if options.env_file else {}
        variables = environment.merge(variables, environment.etcd_login(login) | given)
        hosts = {
            host.name: workloads.to_entry(replace(host.address.workload, context="", kubeconfig=""))
            for host in self._inventory.hosts
            if host.address.workload
        }
        document = {"schema": SCHEMA, "cluster": self._inventory.backup_name, "hosts": hosts}
        files["requorum.yaml"] = yaml_writer.config(document | {backup_section.KEY: backup_section.to_entry(backups)})
        return files | {_VARIABLE + name: value for name, value in variables.items()}

    def _object(self, version: str, kind: str, *, name: str = "", **fields: object) -> Object:
        return {
            "apiVersion": version,
            "kind": kind,
            "metadata": {"name": name or self._name, "labels": self._labels},
            **fields,
        }

    def _access(self) -> Iterator[Object]:
        rules: dict[str, list[str]] = {}
        for verb, resource in (*statefulset.READING, *self._owner.allowed(statefulset.OPTIONAL)):
            rules.setdefault(resource, []).append(verb)
        rbac = "rbac.authorization.k8s.io"
        yield self._object("v1", "ServiceAccount")
        listed = [
            {"apiGroups": [name.partition(".")[2]], "resources": [name.partition(".")[0]], "verbs": verbs}
            for name, verbs in rules.items()
        ]
        yield self._object(f"{rbac}/v1", "Role", rules=listed)
        subject = {"kind": "ServiceAccount", "name": self._name, "namespace": self._kubectl.namespace}
        role = {"apiGroup": rbac, "kind": "Role", "name": self._name}
        yield self._object(f"{rbac}/v1", "RoleBinding", roleRef=role, subjects=[subject])

    def _cron_job(self, image: str, secret: str, data: Mapping[str, str]) -> Object:
        found, others = self._owner.read(f"pod/{self._first.name}")
        member = self._owner.as_admitted(self._owner.member(found, self._first.name), others.get("Pod"))
        user, own = member.security.get("runAsUser") or _USER, member.pod["spec"]
        scratch = {"state": "/state", "tmp": "/tmp", "var-tmp": "/var/tmp", "home": "/home/requorum"}  # noqa: S108
        variables = [key for key in data if key.startswith(_VARIABLE)]
        container = {
            "name": "backup",
            "image": image,
            "command": ["sh", "-c", _SCRIPT, "sh", *plan.CREATE],
            "env": [
                {"name": "REQUORUM_INVENTORY", "value": f"{_DIRECTORY}/requorum.yaml"},
                {"name": "HOME", "value": scratch["home"]},
                *(
                    {"name": key.removeprefix(_VARIABLE), "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}
                    for key in variables
                ),
            ],
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            },
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [
                {"name": name, "mountPath": it} for name, it in {"settings": _DIRECTORY, **scratch}.items()
            ],
        }
        pod = {key: own[key] for key in _INHERITED if key in own} | {
            "restartPolicy": "Never",
            "serviceAccountName": self._name,
            "enableServiceLinks": False,
            "securityContext": {
                "runAsUser": user,
                "runAsGroup": member.security.get("runAsGroup", user),
                "fsGroup": member.security.get("fsGroup", user),
                "runAsNonRoot": True,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [container],
            "volumes": [
                {"name": "settings", "secret": {"secretName": secret, "defaultMode": 0o440}},
                *({"name": name, "emptyDir": {}} for name in scratch),
            ],
        }
        deadline = int(max(self._inventory.backups.every, FIRST_JOB_SECONDS))  # a Job that hangs blocks the next ones
        # A sidecar that never exits would keep the Job from finishing. The Job talks only to the API server and S3.
        metadata = {
            "labels": member.labels | {"sidecar.istio.io/inject": "false"},
            "annotations": {"linkerd.io/inject": "disabled"},
        }
        template = self._with_admitted_resources({"metadata": metadata, "spec": pod}, member)
        job = {"backoffLimit": 0, "activeDeadlineSeconds": deadline, "template": template}
        spec = {"schedule": self._cron(), "timeZone": "Etc/UTC", "concurrencyPolicy": "Forbid"}
        cron_job = self._object(
            "batch/v1", "CronJob", spec=spec | {"jobTemplate": {"metadata": {"labels": self._labels}, "spec": job}}
        )
        cron_job["metadata"]["annotations"] = {_DIGEST: self._digest()}
        return cron_job

    def _with_admitted_resources(self, template: Object, member: inheritance.Member) -> Object:
        """Return a pod template with the operator's overlay, and the first resources that the namespace admits."""
        choices = []
        for resources in member.resources(_REQUESTS):
            spec = template["spec"] | {"containers": [template["spec"]["containers"][0] | {"resources": resources}]}
            choices.append(inheritance.with_overlay(template | {"spec": spec}, self._first.overlay))
        account = {"serviceAccountName": member.pod["spec"].get("serviceAccountName")}  # ours may not exist yet
        for choice in choices:
            trial = {"metadata": choice["metadata"] | {"name": self._name}, "spec": choice["spec"] | account}
            with contextlib.suppress(KubectlFailed):
                self._kubectl.create({"apiVersion": "v1", "kind": "Pod", **trial}, dry_run=True)
                return choice
        return choices[0]  # the first Job reports why

    def _deployment(self, cron_job: Object) -> Object:
        pod = _pod_of(cron_job)
        container = pod["containers"][0] | {"name": "archive", "command": ["requorum", *plan.ARCHIVE]}
        labels = {_ARCHIVER_LABEL: self._labels[_LABEL]}
        metadata = cron_job["spec"]["jobTemplate"]["spec"]["template"]["metadata"]
        template = {
            "metadata": metadata | {"labels": metadata["labels"] | labels},
            "spec": pod | {"restartPolicy": "Always", "containers": [container]},
        }
        spec = {"replicas": 1, "selector": {"matchLabels": labels}, "template": template}
        return self._object("apps/v1", "Deployment", name=self._archiver, spec=spec)

    def _archiver_state(self) -> State:
        try:
            found = self._kubectl.get(f"deployment/{self._archiver}")
        except KubectlFailed:
            if self._inventory.backups.archive:
                raise
            return "absent"  # a user without an archive needs no access to Deployments
        return "absent" if not found else "active" if found[0].get("status", {}).get("readyReplicas") else "inactive"

    def _remove_archiver(self) -> None:
        if self._archiver_state() != "absent":
            self._delete(f"deployment/{self._archiver}")

    def _cron(self) -> str:
        """A Job takes a backup only if one is due, so the next Job makes up for one that failed."""
        settings = self._inventory.backups
        step = max(min(units.interval(settings.every), _LONGEST_WAIT if settings.at else 3600), 60) // 60
        offset = 0 if settings.at else int(file_key(self._inventory.backup_name), 16) % step
        return f"{offset}-59/{step} * * * *"

    def _apply(self, *objects: Object) -> None:
        flags = ("--server-side", "--force-conflicts", "--validate=false", f"--field-manager={MANAGER}")
        self._kubectl.run("apply", *flags, "-f", "-", data={"apiVersion": "v1", "kind": "List", "items": objects})

    def _delete(self, *args: str) -> None:
        self._kubectl.run("delete", *args, "--ignore-not-found", "--wait=false")

    def _run_once(self, cron_job: Object) -> list[str]:
        """Test the stores and take a backup if one is due, in a Job. Return its output."""
        name, spec = (
            f"{self._name}-{secrets.token_hex(3)}",
            json.loads(json.dumps(cron_job["spec"]["jobTemplate"]["spec"])),
        )
        container = spec["template"]["spec"]["containers"][0]
        probe = container | {"name": "probe", "command": ["sh", "-c", _SCRIPT, "sh", *plan.PROBE]}
        spec["template"]["spec"]["initContainers"] = [probe]
        self._kubectl.create(self._object("batch/v1", "Job", name=name, spec=spec))
        try:
            with activity.waiting(f"job/{name}", lambda: "take the first backup"):
                _wait_for(self._kubectl, name)
            return self._kubectl.run("logs", f"job/{name}", "-c", "backup").splitlines()
        finally:
            with contextlib.suppress(KubectlFailed):
                self._delete(f"job/{name}")

    def _timer(self, cron_job: Object | None) -> Timer:
        timer = Timer(machine=f"namespace {self._kubectl.namespace}", unit=f"cronjob/{self._name}", state="absent")
        if cron_job is None:
            return timer
        spec = cron_job["spec"]
        return replace(timer, state="inactive" if spec.get("suspend") else "active", calendar=spec["schedule"])

    def _report(self, timer: Timer) -> BackupSchedule:
        settings = self._inventory.backups
        return BackupSchedule(
            cluster=self._inventory.backup_name, every=settings.every, at=str(settings.at or ""), timers=(timer,)
        )


def _pod_of(cron_job: Object) -> Object:
    pod: Object = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    return pod


def _outcome(job: Object) -> Outcome:
    status = job.get("status", {})
    return "succeeded" if status.get("succeeded") else "failed" if status.get("failed") else "running"


def _wait_for(kubectl: Kubectl, job: str) -> None:
    """Wait until a Job's pod has succeeded. Raises RequorumError as soon as it cannot."""
    reason = f"it did not finish within {FIRST_JOB_SECONDS:.0f} s"
    for remaining in attempts(FIRST_JOB_SECONDS, 1):
        status: Object = next((pod["status"] for pod in kubectl.get("pods", f"-l=job-name={job}")), {})
        if status.get("phase") == "Succeeded":
            return
        states = [it["state"] for key in ("initContainerStatuses", "containerStatuses") for it in status.get(key, ())]
        faults = [it["waiting"] for it in states if it.get("waiting", {}).get("reason") in pod_specs.IMAGE_FAULTS]
        faults += [it["terminated"] for it in states if it.get("terminated", {}).get("exitCode")]
        if faults or status.get("phase") == "Failed":
            reason = " ".join((faults[0] if faults else status).get("message", "").split())[-600:]
            break
        if "startTime" not in status and remaining < FIRST_JOB_SECONDS - 120:
            reason = f"its pod did not start; see why with `{kubectl.command('get', 'events')}`"
            break
    hint = "fix the cause, and repeat the command; a pod gets AWS keys from `--env-file FILE`"
    raise RequorumError(f"the first Job failed: {reason}", code="store-failed", hint=hint)
