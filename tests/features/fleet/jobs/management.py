"""A namespace on a management cluster without nodes. The test does the kubelet's work."""

import json
import secrets

import yaml

from requorum.base.runtime.polling import wait_until
from requorum.base.serialization import yaml_writer
from requorum.features.fleet import results
from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import namespace, protocol, states
from requorum.features.fleet.jobs.client import Api, Target, selector
from requorum.features.fleet.jobs.engine import JobEngine
from requorum.features.fleet.jobs.records import ConfigMapRecords
from requorum.features.fleet.reports import Approval
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts import parallel
from tests.cli.process import Requorum
from tests.features.fleet.pod_inputs import SSH, write_inventory
from tests.limits import scaled_timeout

NAMES = ("a", "b", "c $(HOME) $$")


class Management:
    def __init__(self, server, root):
        self.server, self.root, self.namespace = server, root, f"test-{secrets.token_hex(4)}"
        self.target = Target(server.kubeconfig)
        self.api = Api(self.target, self.namespace)
        self.records = ConfigMapRecords(self.api, "test")
        self.activities = []
        self.api.create({"kind": "Namespace", "metadata": {"name": self.namespace}})
        self.api.create({"kind": "Secret", "metadata": {"name": "requorum-ssh"}})
        entries, (self.ssh_port,) = [], free_ports(1)
        for name in NAMES:
            (root / name[0]).mkdir()
            write_inventory(root / name[0], hosts={"m1": {"address": "127.0.0.1", "port": self.ssh_port}})
            entries.append({"inventory": f"{name[0]}/requorum.yaml", "name": name})
        settings = {"image": "requorum:1", "namespace": self.namespace}
        path = root / "fleet.yaml"
        path.write_text(yaml_writer.config({"fleet": "test", "clusters": entries, "kubernetes": settings}))
        self.fleet = fleet_file.load(path)
        self.options = ("-f", path, "--engine", "kubernetes", "--kubeconfig", server.kubeconfig)

    def task(self, operation="check", index=0, batch="b1", digest="sha256:1", **fields):
        approval = Approval(digest=digest, by="admin", at=results.now()) if operation == "recover" else None
        return Task(operation=operation, cluster=self.fleet.clusters[index], batch=batch, approval=approval, **fields)

    def engine(self, **options):
        return JobEngine(self.fleet, self.target, **{"parallel": None, "wait": True, **options})

    def run(self, tasks, **options):
        with self.engine(**options) as engine:
            return [*engine.run(tasks, lambda _, activity: self.activities.append(activity))]

    def start(self, tasks, **options):
        """Run tasks in the background, and return once the engine follows their Jobs."""
        self.activities.clear()
        running = parallel.Task(lambda: self.run(tasks, **options), daemon=True)
        assert wait_until(lambda: self.activities or (running.wait(0) and running.result()), scaled_timeout(60))
        return running

    def fire_cron_job(self, name):
        """Schedule the first cluster, and create a Job from its check's CronJob."""
        namespace.apply_schedule(self.fleet, self.fleet.clusters[:1], self.target, remove=False, skipped=print)
        source = f"--from=cronjob/{protocol.cron_name('test', 'a', 'check')}"
        self.server.kubectl("-n", self.namespace, "create", "job", name, source).check_returncode()

    def jobs(self):
        return [states.of_job(job) for job in self.api.list("Job")]

    def pod(self, task):
        """Wait for a task's next pod."""
        labels = selector(protocol.labels("test", task.cluster.name, task.operation))
        (pod,) = wait_until(lambda: [*self.api.list("Pod", labels, states.LIVE_PODS)], scaled_timeout(120), 0.2)
        return pod

    def set_status(self, pod, phase, state=None, **status):
        if state:
            status["containerStatuses"] = [{"name": protocol.CONTAINER, "state": state}]
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod['metadata']['name']}/status"
        self.server.request("PATCH", path, {"status": {"phase": phase, **status}})

    def end(self, pod, code, **fields):
        """Report a container's exit, long enough ago that Kubernetes replaces the pod at once."""
        ended = {"exitCode": code, "finishedAt": "2020-01-01T00:00:00Z", **fields}
        self.set_status(pod, "Failed" if code else "Succeeded", {"terminated": ended})

    def finish(self, task, state="ok", code=0):
        """Store a result, and end the task's pod."""
        pod = self.pod(task)
        result = results.store(self.records, results.of_task(task, state, code, "from the pod"))
        self.end(pod, protocol.EXIT_NO_RETRY if code else 0)
        return result

    def account_kubeconfig(self):
        """Return a kubeconfig with only the pods' permissions."""
        path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{protocol.ACCOUNT}/token"
        config = json.loads(self.server.kubeconfig.read_text())
        config["users"][0]["user"]["token"] = self.server.request("POST", path, {})["status"]["token"]
        (self.root / "account").write_text(json.dumps(config))
        return self.root / "account"

    def container(self, pod, cluster=None, secret=SSH):
        """Return a runner with a pod's environment and empty volumes, and the pod's arguments.

        A ``cluster`` of local processes replaces the inventory's ssh hosts.
        """
        (container,), root = pod["spec"]["containers"], self.root / pod["metadata"]["name"]
        env = {entry["name"]: entry["value"].replace("$$", "$") for entry in container["env"] if "value" in entry}
        env[protocol.JOB_NAME_VARIABLE] = pod["metadata"]["labels"].get("job-name", "")
        env |= {protocol.ROOT_VARIABLE: str(root), "KUBECONFIG": str(self.account_kubeconfig())}
        if cluster:
            local = {"document": yaml.safe_load(cluster.inventory.read_text())}
            env[protocol.INVENTORY_VARIABLE] = json.dumps(json.loads(env[protocol.INVENTORY_VARIABLE]) | local)
        mount = root / protocol.SSH_SECRET.lstrip("/")
        mount.mkdir(parents=True)
        for name, text in secret.items():
            (mount / name).write_text(text)
        return Requorum(root, env), [arg.replace("$$", "$") for arg in container["args"]]

    def execute(self, task, code, **options):
        """Run the command of a task's next pod, and check its exit code."""
        pod = self.pod(task)
        self.set_status(pod, "Running")
        requorum, args = self.container(pod, **options)
        requorum(*args, code=code, answers=True)
        self.end(pod, code)
