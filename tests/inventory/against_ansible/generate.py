"""Generate inventories, vars files and ansible.cfg files with the spellings, encodings and typos of real ones."""

import json
import random

GROUPS = ("all", "k8s_cluster", "etcd", "Etcd", "kube-master", "kube_node", "cluster", "hosts", "2nd", "ungrouped")
HOSTS = (
    *("n1", "n1", "n2", "N1", "n1:2200", "n3.example.org", "n[1:3]", "n[08:10]", "x-[a:c:2]:2222", "n[3:1:-1]"),
    *("192.0.2.7", "[2001:db8::5]:22", "2001:db8::6", "节点1"),
)
KEYS = ("ansible_host", "Ansible_Host", "ansible_port", "etcd_events_cluster_enabled", "v", "v", "group_names")
VALUES = (
    *(
        "yes",
        "No",
        "ON",
        "off",
        "y",
        "n",
        "true",
        "False",
        "TRUE",
        "tRue",
        "'no'",
        '"False"',
        "",
        "''",
        "~",
        "null",
        "None",
    ),
    *(
        "22",
        "022",
        "089",
        "0x16",
        "0o26",
        "1_000",
        "-7",
        "1.10",
        "1e3",
        "1.0e+3",
        ".5",
        "1:30",
        "2026-12-01",
        "192.0.2.1",
    ),
    *(
        "a.b/c",
        "a=b",
        "a#b",
        "a;b",
        "x # why",
        "'a b'",
        '"a\\tb"',
        "a\\b",
        '"it\'s"',
        "ünï",
        "a\u00a0b",
        "'{{ v }}'",
        "[1,2]",
    ),
)
YAML_VALUES = (
    *("{a: 1, m: {x: 1}}", "{b: 2, m: {y: [2]}}", "{<<: [{a: 1}, {a: 2, b: 2}], c: 3}", "{1: a, no: b}", "[a:b, c]"),
    *("!unsafe '{{ x }}'", "!unsafe '5'", "!!str 1.10", "!!int '7'", "!!binary aGk=", "2026-12-01 10:00:00 +2", "a\tb"),
    *("|\n            a\n            b", ">-\n            a\n            b", "it's"),
)
JSON_VALUES = (True, False, "false", 22, 1.5, 1e22, "", "ünï😀", [1], {"m": {"z": 3}})
SETTINGS = {
    "defaults": {
        "remote_user": ("admin", "dom\\admin", "ünï", "a%b", ""),
        "remote_port": ("22", "2222", "022", "22.0"),
        "private_key_file": (
            "~/.ssh/id",
            "keys/id",
            "$HOME/id",
            "${HOME}/../id",
            "{{CWD}}/id",
            "/a b/id",
            "$UNSET/id",
            "",
        ),
        "hash_behaviour": ("merge", "replace"),
        "force_valid_group_names": ("always", "ignore", "silently", "never"),
        "yaml_valid_extensions": (".yml, .yaml", "'.yml',\".inv\"", ".yml,", ""),
    },
    "ssh_connection": {
        "ssh_args": ("-o ControlMaster=auto -o ControlPath=%%h-%p", "-C\n    -4", ""),
        "ssh_common_args": ('-o ProxyCommand="ssh -W %h:%p b"', "-J b;c", "'-4' '-C'"),
        "ssh_extra_args": ("-4", "-o X=a\\"),
    },
}
ENVIRONMENT = {
    "ANSIBLE_REMOTE_USER": ("env", '"env"', ""),
    "ANSIBLE_REMOTE_PORT": ("2200", ""),
    "ANSIBLE_PRIVATE_KEY_FILE": ("id", "~/id"),
    "ANSIBLE_SSH_ARGS": ("-6", ""),
}


class Generator(random.Random):
    def several(self, items, limit=3):
        """Draw with repetition, so that keys repeat."""
        return self.choices(items, k=self.randint(0, limit))

    def rarely(self, usual, *unusual):
        return self.choice(unusual) if self.random() < 0.08 else usual

    def encode_lines(self, lines, *, comments=True, typos=True):
        """Encode lines with random line endings and encodings, and occasionally insert a typo."""
        if comments:
            lines.insert(self.randint(0, len(lines)), self.rarely("# geändert", "", "  # ge\udce4ndert", "; why", "\t"))
        end = self.rarely(self.choice(["\n", "\n", "\r\n", "  \n"]), "\r", "\t\n")
        text = end.join(lines) + self.choice([end, ""])
        position = self.randint(0, len(text))
        if typos:
            text = text[:position] + self.rarely("", *"'\"[]:=#\t\n\\ \f\x85") + text[position:]
        encoding = self.rarely("utf-8", "utf-8-sig", "utf-8-sig", "latin-1")
        return text.encode(encoding, "replace" if encoding == "latin-1" else "surrogateescape")

    def hosts(self, group):
        # Ansible has a bug with a host that is only in "all" and named like a group: it moves that group to "ungrouped".
        return self.several(HOSTS if group == "all" else (*HOSTS, "etcd"))

    def children(self, group):
        return self.several(GROUPS[GROUPS.index(group) + 1 : -1] or ["leaf"], 0 if group == "ungrouped" else 2)

    def ini(self):
        sections = []
        for group in self.choices(GROUPS, k=3):
            hosts = [
                self.choice([" ", "\t", "  "]).join(
                    [host, *(f"{key}={self.choice(VALUES)}" for key in self.several(KEYS))]
                )
                for host in self.hosts(group)
            ]
            variables = [key + self.choice(["=", " = "]) + self.choice(VALUES) for key in self.several(KEYS)]
            variables += self.rarely([], ["ansible_group_priority=5"], ["v={'m': {'i': (1, 2)}}"])
            children = self.children(group)
            sections += [[f"[{group}]" + self.rarely("", " # why"), *hosts], [f"[{group}:vars]", *variables]]
            sections += [[f"[{group}:children]", *children], *([f"[{child}]"] for child in children)]
        self.shuffle(sections)
        return self.encode_lines([self.rarely("", "  ", "\t") + line for section in sections for line in section])

    def yaml_variables(self, indent=""):
        return [f"{indent}{key}: {self.choice(self.choice([VALUES, YAML_VALUES]))}" for key in self.several(KEYS)]

    def yaml(self):
        lines = [*self.several(["---"], 1), "shared:", "  vars: &shared {v: shared, w: {a: 1}}"]
        for group in self.choices(GROUPS, k=3):
            lines += [f"{group}:", self.rarely("  hosts:", "  Hosts:")]
            for host in self.hosts(group):
                lines += [f"    '{host}':", *self.yaml_variables(" " * 6), *self.rarely([], ["      <<: *shared"])]
            lines += ["  vars:", *self.yaml_variables(" " * 4), *self.rarely([], ["    ansible_group_priority: 0"])]
            lines += [
                "  children:",
                *(f"    {child}:" + self.rarely("", " {hosts: n2}") for child in self.children(group)),
            ]
        return self.encode_lines(lines)

    def json_variables(self):
        return {key: self.choice(JSON_VALUES) for key in self.several(KEYS)}

    def as_json(self, value):
        text = json.dumps(value, indent=self.choice([None, 2, "\t"]), ensure_ascii=self.random() < 0.5)
        return self.encode_lines(text.split("\n"), comments=False)

    def json(self):
        return self.as_json(
            {
                group: {
                    "hosts": {host: self.json_variables() or None for host in self.hosts(group)},
                    "vars": self.json_variables(),
                    "children": dict.fromkeys(self.children(group)),
                }
                for group in self.choices(GROUPS, k=3)
            }
        )

    def toml(self):
        lines = []
        for group in self.sample(GROUPS, 3):
            # Ansible's TOML plugin fails on a child that force_valid_group_names renames.
            lines += [f"[{group}]", f"children = {[*filter(str.isidentifier, self.children(group))]}"]
            for table in ("vars", *(f"hosts.'{host}'" for host in self.sample(HOSTS, 2))):
                value = self.choice(["true", "'no'", "22", "1.10", "2026-12-01", "{m = {t = 1}}"])
                lines += [f"[{group}.{table}]", f"{self.choice(KEYS)} = {value}"]
        return self.encode_lines(lines, typos=False)

    def vars_files(self):
        files = {}
        owners = [*(f"group_vars/{group}" for group in ("all", *GROUPS)), "host_vars/n1", "host_vars/n2"]
        for owner in self.several(owners, 6):
            name = owner + self.choice(
                [".yml", ".yaml", ".json", ".YML", ".inv", "/a", "/B.yml", "/c/d.yml", "/e.yml~"]
            )
            files[name] = (
                self.as_json(self.json_variables()) if "json" in name else self.encode_lines(self.yaml_variables())
            )
        return files

    def inventory(self, form):
        """Return the path to give to ``-i``, and the content of each file."""
        if form != "directory":
            name = self.rarely(f"hosts.{form}", "hosts", "hosts.yml", "hosts.inv")
            return name, {name: getattr(self, form)(), **self.vars_files()}
        sources = {"10-a": self.ini, "9.ini": self.ini, "B.yml": self.yaml, "a/b.json": self.json, "c.toml": self.toml}
        sources |= {".hidden": self.ini, "old.bak": self.ini, "credentials/key": self.ini}
        return ".", {name: sources[name]() for name in self.sample([*sources], 4)} | self.vars_files()

    def config(self):
        """Return the content of an ansible.cfg, and environment variables."""
        lines = []
        for section, options in SETTINGS.items():
            lines.append(self.rarely(f"[{section}]", f"[{section.title()}]", "[DEFAULT]", f"[{section}] # why"))
            for key in [*self.sample([*options], 2), *self.rarely([], self.several([*options], 1))]:
                quote = self.choice(["", "", "", "'", '"'])
                value = quote + self.choice(options[key]) + quote + self.rarely("", " ; why", " # why")
                lines.append(
                    self.rarely(key, key.upper(), f" {key}") + self.choice(["=", " = ", ": ", "\t=\t"]) + value
                )
        return self.encode_lines(lines), {
            name: self.choice(ENVIRONMENT[name]) for name in self.several([*ENVIRONMENT], 1)
        }
