"""Checks the recipes against real nodes. `scripts/recipes` runs this as: check.py PROGRAMS SERVICE EMPTY-FOLDER

The command lines come from the unit and the compose file. Only their addresses and paths are replaced, with loopback
and the empty folder. No node outlives this program.
"""

import concurrent.futures
import contextlib
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import yaml

DEPLOY = Path(__file__).resolve().parent.parent
PROGRAMS, SERVICE, WORK = map(Path, sys.argv[1:])
TOKEN = "token-of-the-recipe-test"
TIMEOUT_SECONDS = 60
UNIT = (DEPLOY / "kv.service").read_text().replace("\\\n", " ")


def require(condition, problem):
    if not condition:
        sys.exit(f"recipes: {problem}")


def read_yaml(name):
    return yaml.safe_load((DEPLOY / name).read_text())


def unit_setting(key):
    return "".join(re.findall(rf"^{key}=(.*)", UNIT, re.M))


def unit_commands():
    """Returns the arguments of each node by its host name, and creates its certificate."""
    command = unit_setting("ExecStart")
    hosts = re.findall(r"([\w.-]+):7001", re.search(r"--cluster-start=(\S+)", command)[1])
    certificates = [["node", "--ca", WORK, "--name", host, "--host", "127.0.0.1"] for host in hosts]
    for arguments in [["ca"], *certificates]:
        subprocess.run([PROGRAMS / "raftctl", "cert", *arguments, "--out", WORK], check=True, stdout=subprocess.DEVNULL)
    return {host: shlex.split(command.replace("${NODE}", host))[1:] for host in hosts}


def compose_commands():
    services = read_yaml("compose.yaml")["services"]
    for host, service in services.items():
        require(all(port.startswith("127.0.0.1:") for port in service["ports"]), f"{host} is published beyond loopback")
        require("./secrets/server:/run/secrets:ro" in service["volumes"], f"{host} would not see a replaced token file")
        require("--insecure" not in service["command"], f"{host} would start without its secret")
    commands = {host: [*node["command"], f"--at={node['environment']['RAFT_AT']}"] for host, node in services.items()}
    return {host: [re.sub(r"\$\{RAFT_CLUSTER_NAME:\?.*\}", "test", word) for word in words] for host, words in commands.items()}


def request(url, body=None, token=TOKEN):
    """Returns the status and the body of the response, or 0 and the reason if there is none."""
    context = ssl.create_default_context(cafile=WORK / "ca.pem")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    try:
        with opener.open(urllib.request.Request(url, body, headers), timeout=TIMEOUT_SECONDS) as response:
            return response.status, response.read().decode()
    except OSError as error:
        return getattr(error, "code", 0), str(error)


class Cluster:
    """The nodes of a recipe. Each has a folder that stands for the root of its machine."""

    def __init__(self, program, recipe, commands, scheme, store):
        self.program = program
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2 * len(commands))]
            addresses = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]
        self.recipe, self.commands, self.hosts, self.nodes = recipe, commands, list(commands), {}
        self.raft, self.http = dict(zip(commands, addresses[::2])), dict(zip(commands, addresses[1::2]))
        self.urls = [f"{scheme}://{address}" for address in self.http.values()]
        self.folder = Path(tempfile.mkdtemp(dir=WORK))
        # With these settings, a few writes compact the log.
        settings = {"CLUSTER_NAME": "test", "STORE": store, "SNAPSHOT_EVERY_ENTRIES": "10", "SNAPSHOT_MARGIN_ENTRIES": "1"}
        settings["KEEP_LOG"] = "0s"
        self.environment = {f"RAFT_{name}": value for name, value in settings.items()}
        self.environment["PATH"] = f"{os.environ['PATH']}:{PROGRAMS}"
        self.lose_volumes()

    def lose_volumes(self):
        """Leaves each node an empty volume. Only some file systems have lost+found, so only the first node gets it."""
        for host in self.hosts:
            shutil.rmtree(self.folder / host, ignore_errors=True)
            for volume in ["var/lib/kv", "data"]:
                (self.folder / host / volume).mkdir(parents=True)
                if host == self.hosts[0]:
                    (self.folder / host / volume / "lost+found").mkdir()
        # On a new machine, systemd creates this folder only at the first start.
        (self.folder / self.hosts[-1] / "var/lib/kv").rmdir()

    def localise(self, host, text):
        changes = {f"{peer}:7001": address for peer, address in self.raft.items()}
        changes |= {"0.0.0.0:7001": self.raft[host], "0.0.0.0:8001": self.http[host]}
        changes |= {"/etc/kv": WORK, "/run/secrets": WORK}
        changes |= {path: f"{self.folder / host}{path}" for path in ["/var/lib/kv", "/data/"]}
        return re.sub("|".join(map(re.escape, changes)), lambda found: str(changes[found[0]]), text)

    def command_line(self, host):
        words = [self.localise(host, word) for word in self.commands[host]]
        addresses = re.findall(r"[\w.-]+(?=:\d)", " ".join(words))
        require(set(addresses) == {"127.0.0.1"}, f"{self.recipe}: {host} has an unknown address: {words}")
        return [self.program, *words]

    def start(self, hosts):
        for host in hosts:
            with open(self.folder / f"{host}.log", "a") as log:
                self.nodes[host] = subprocess.Popen(self.command_line(host), stdout=log, stderr=log, env=self.environment)

    def stop(self, hosts):
        for host in set(hosts) & set(self.nodes):
            self.nodes[host].terminate()
            code = self.nodes[host].wait(TIMEOUT_SECONDS)
            require(code == 0, f"{self.recipe}: {host} exits with {code} after SIGTERM")
            del self.nodes[host]

    def kill(self):
        while self.nodes:
            _, node = self.nodes.popitem()
            node.kill()
            node.wait()

    def wait_for(self, url, body=None, is_expected=lambda text: True):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (response := request(url, body))[0] != 200 or not is_expected(response[1]):
            if time.monotonic() > deadline or any(node.poll() is not None for node in self.nodes.values()):
                logs = "".join((self.folder / f"{host}.log").read_text() for host in self.nodes)
                require(False, f"{self.recipe}: {url}: {response[1]}\n{logs}")
            time.sleep(0.1)
        return response[1]

    def put(self, url, key):
        self.wait_for(f"{url}/v1/commands", json.dumps({"Put": {"key": key, "value": key}}).encode())

    def get(self, url, key):
        return json.loads(self.wait_for(f"{url}/v1/queries", json.dumps(key).encode()))["value"]

    def wait_until_healthy(self, url):
        """Returns the report of the node at `url`, once it counts three healthy voters."""
        self.wait_for(f"{url}/readyz")
        return json.loads(self.wait_for(f"{url}/v1/cluster", None, lambda text: json.loads(text)["tolerance"]["healthy"] == 3))

    def raftctl(self, url, arguments):
        self.shell(self.hosts[0], f"RAFTCTL_TOKEN={TOKEN} raftctl --cacert {WORK}/ca.pem --node {url} {arguments}")

    def shell(self, host, line):
        command = ["bash", "-ec", self.localise(host, line)]
        options = {"cwd": self.folder, "env": self.environment, "capture_output": True, "text": True}
        ended = subprocess.run(command, timeout=TIMEOUT_SECONDS, **options)
        require(ended.returncode == 0, f"{self.recipe}: {line}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def run_restore_steps(self):
        """Runs the steps of the manual. It imitates the commands of the supervisors, and fails on unknown ones."""
        section = (DEPLOY.parent / "docs/deploy.md").read_text().split(f"\n### Restore with {self.recipe}\n")[1]
        steps = next(block for block in section.split("```") if "raftctl restore" in block)
        hosts, first = self.hosts, self.hosts[0]
        for line in steps.replace("\\\n", "").splitlines()[1:]:
            if line.startswith("#"):
                hosts = self.hosts if "every machine" in line else [first]
            elif re.fullmatch(r"systemctl stop kv|kubectl scale .* --replicas=0", line):
                self.stop(hosts)
            elif re.fullmatch(r"docker compose .* down --volumes|kubectl delete pvc -l app=kv", line):
                self.stop(hosts)
                self.lose_volumes()
            elif re.fullmatch(r"systemctl start kv|docker compose .* up -d|kubectl apply .*", line):
                self.start(hosts)
            elif found := re.fullmatch(r"(?:docker compose .* --entrypoint sh kv-1|kubectl exec -i kv-0 -- sh)( .*)", line):
                self.shell(first, "sh" + found[1])
            elif not re.match(r"chown |kubectl (patch|rollout status|wait) ", line):
                require(not re.match("systemctl|docker|kubectl", line), f"the test cannot imitate {line}")
                for host in hosts:
                    self.shell(host, line)


def write_tokens(for_reading):
    """Replaces the file, as an editor does."""
    (WORK / "tokens.new").write_text(f"read,write,admin {TOKEN}\nread {for_reading}\n")
    (WORK / "tokens.new").replace(WORK / "tokens")


def check_start(cluster):
    """Starts the nodes, writes to them, and returns their metrics."""
    for host, url in zip(cluster.hosts, cluster.urls):
        cluster.start([host])
        cluster.wait_for(f"{url}/livez")
    for url in cluster.urls:
        cluster.wait_for(f"{url}/readyz")
        cluster.put(url, "a")
        require(request(f"{url}/v1/log", token=None)[0] == 401, f"{cluster.recipe}: a client needs no token")
        # A route or status has metrics only after its first request. Followers answer /leader with 503.
        for path in ["/leader", "/metrics", "/kv/a", "/v1/log"]:
            request(url + path)
        request(f"{url}/v1/batches", b'{"commands": []}')
    misspelt = b'{"Put": {"key": "a", "value": "b", "if_absent": true}}'
    require(request(f"{url}/v1/commands", misspelt)[0] == 400, f"{cluster.recipe}: an unknown field is accepted")
    # The node must outlive the unit's reload, and use the new tokens.
    require(request(f"{url}/v1/node", token=f"old-{TOKEN}")[0] == 200, f"{cluster.recipe}: the old token is refused")
    write_tokens(f"new-{TOKEN}")
    reload = unit_setting("ExecReload").replace("/bin/kill", "kill").replace("$MAINPID", str(cluster.nodes[host].pid))
    cluster.shell(host, reload)
    log = cluster.folder / f"{host}.log"
    cluster.wait_for(f"{url}/livez", None, lambda _: "received SIGHUP" in log.read_text())
    statuses = [request(f"{url}/v1/node", token=f"{age}-{TOKEN}")[0] for age in ["old", "new"]]
    require(statuses == [401, 200], f"{cluster.recipe}: the old and the new token get {statuses}")
    # A second process cannot start on the same addresses and folder.
    options = {"env": cluster.environment, "capture_output": True, "timeout": TIMEOUT_SECONDS}
    code = subprocess.run(cluster.command_line(host), **options).returncode
    require(str(code) in unit_setting("RestartPreventExitStatus").split(), f"exit code {code} is a restart loop")
    # A node on a full disk exits with 1, for as long as the disk stays full.
    restarts_after_1 = unit_setting("Restart") == "on-failure" and "1" not in unit_setting("RestartPreventExitStatus").split()
    require(restarts_after_1 and unit_setting("StartLimitIntervalSec") == "0", "systemd gives up on a full disk")
    return "".join(cluster.wait_for(f"{url}/metrics") for url in cluster.urls)


def check_rolling_restart(cluster):
    """Restarts each node while a client writes to the next one, without retries."""

    def restart(host, url):
        cluster.stop([host])
        cluster.start([host])
        cluster.wait_until_healthy(url)

    cluster.wait_until_healthy(cluster.urls[0])
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for host, url, other in zip(cluster.hosts, cluster.urls, cluster.urls[1:] + cluster.urls):
            restarting = pool.submit(restart, host, url)
            while not concurrent.futures.wait([restarting], 0.01).done:
                status, text = request(f"{other}/v1/commands", b'{"Delete": {"key": "a"}}')
                require(status == 200, f"{cluster.recipe}: a write fails while {host} restarts: {text}")
            restarting.result()


def check_removal(cluster):
    """Removes a follower, which must tell its supervisor not to restart it."""
    host, url = next(node for node in zip(cluster.hosts, cluster.urls) if request(f"{node[1]}/leader")[0] != 200)
    cluster.raftctl(next(other for other in cluster.urls if other != url), f"remove {cluster.raft[host]}")
    codes = [cluster.nodes[host].wait(TIMEOUT_SECONDS)]
    cluster.start([host])
    codes.append(cluster.nodes[host].wait(TIMEOUT_SECONDS))
    require(codes == [3, 3], f"{cluster.recipe}: a removed node exits with {codes}")
    del cluster.nodes[host]
    cluster.stop(cluster.hosts)


def check_restore(cluster, only_joins):
    """Backs up the last node, loses all volumes, lets the nodes restart, and restores the backup on the first one."""
    keys, last = [f"key-{number}" for number in range(35)], cluster.urls[-1]
    for key in keys:
        cluster.put(last, key)
    cluster.wait_for(f"{last}/metrics", None, lambda text: re.search(r"raft_log_start_index\S* \d\d", text))
    cluster.raftctl(last, "backup monday.backup")
    cluster.kill()
    cluster.lose_volumes()
    if only_joins:
        cluster.commands = {
            host: [word.replace("--cluster-start=", "--cluster-start=join=") for word in words]
            for host, words in cluster.commands.items()
        }
        command = [*cluster.command_line(cluster.hosts[0]), "--join-timeout=1s"]
        code = subprocess.run(command, env=cluster.environment, capture_output=True, timeout=TIMEOUT_SECONDS).returncode
        require(code == 2, f"{cluster.recipe}: a node that only joins exits with {code} without a cluster")
    else:
        cluster.start(cluster.hosts)
        cluster.put(last, "in-the-empty-cluster")

    cluster.run_restore_steps()
    for url in cluster.urls:
        cluster.wait_until_healthy(url)
        values = [cluster.get(url, key) for key in [*keys, "in-the-empty-cluster"]]
        require(values == [*keys, None], f"{cluster.recipe}: {url} has {values}")


def labels_after(keywords, query):
    """Returns the labels that a query lists after any of these keywords."""
    lists = re.findall(rf"\b(?:{keywords}) \((.*?)\)", query)
    return set(re.findall(r"\w+", " ".join(lists)))


def check_names(query, caption, metrics):
    """Checks the metrics, labels and label values in a query, and the labels in its legend or summary."""
    manual = (DEPLOY.parent / "docs/settings.md").read_text()
    labels = {"job", "instance"}  # Prometheus adds these, and the metric `up`.
    words = re.sub(r'"[^"]*"|\{.*?\}|\[.*?\]|\b(by|on|without|ignoring) \(.*?\)', "", query)
    for name in set(re.findall(r"\b[a-z_]\w*\b(?! *\()", words)) - {"and", "or", "unless", "offset", "bool", "up"}:
        series = " ".join(re.findall(rf"^{name}\{{(.*)\}}", metrics, re.M))
        require(series, f"no node has the metric {name}: {query}")
        require(f"| `{name.removesuffix('_bucket')}` |" in manual, f"docs/settings.md does not list {name}")
        labels |= set(re.findall(r'(\w+)="', series))
        for matchers in re.findall(rf"{name}\{{(.*?)\}}", query):
            for label, values in re.findall(r'(\w+)[=!~]+"(.*?)"', matchers):
                for value in values.split("|"):
                    exists = label == "job" or re.search(rf'\b{label}="{value}"', series)
                    require(exists, f'{name} has no {label}="{value}"')
    kept = labels_after("by|on", query)
    dropped = labels_after("without|ignoring", query)
    require(kept | dropped <= labels, f"unknown labels {(kept | dropped) - labels}: {query}")
    shown = set(re.findall(r"(?:\$labels\.|\{\{(?=\w+\}\}))(\w+)", caption))
    require(shown <= (kept or labels) - dropped, f"the result lacks a label for {caption!r}: {query}")


def check_min_domains():
    """Validates the Kubernetes recipe with its commented line `minDomains`, which would keep it from starting on one machine."""

    def spread(text):
        stateful_set = next(resource for resource in yaml.safe_load_all(text) if resource["kind"] == "StatefulSet")
        return stateful_set["spec"]["template"]["spec"]["topologySpreadConstraints"][0]

    recipe = (DEPLOY / "kubernetes.yaml").read_text()
    require("minDomains" not in spread(recipe), "with minDomains, the pods do not start on one machine")

    enabled = recipe.replace("# minDomains:", "minDomains:")
    require(spread(enabled).get("minDomains") == 3, "kubernetes.yaml does not offer minDomains: 3")
    # Kubernetes has this rule, but its schema does not.
    require(spread(enabled)["whenUnsatisfiable"] == "DoNotSchedule", "minDomains needs DoNotSchedule")

    file = WORK / "min-domains.yaml"
    file.write_text(enabled)
    subprocess.run([Path(sys.executable).with_name("kubernetes-validate"), "--strict", file], check=True)


def main():
    check_min_domains()

    groups = read_yaml("alerts.yaml")["groups"]
    # promtool's tests use their own interval, so they cannot check this.
    require(all("interval" in group for group in groups), "a group of alerts is evaluated only once a minute")
    alerts = [rule for group in groups for rule in group["rules"]]
    tests = read_yaml("tests/alerts.yaml")["tests"]
    fired = {case["alertname"] for test in tests for case in test.get("alert_rule_test", []) if case.get("exp_alerts")}
    healthy = {series["series"].split("{")[0] for series in tests[0]["input_series"]}
    for alert in alerts:
        require(alert["alert"] in fired, f"no test shows that {alert['alert']} fires")
        missing = set(re.findall(r"raft_\w+", alert["expr"])) - healthy
        require(not missing, f"the first test, of a healthy cluster, lacks {missing}")

    dashboard = json.loads((DEPLOY / "grafana.json").read_text())
    targets = [target for panel in dashboard["panels"] for target in panel["targets"]]
    queries = [(target["expr"].replace("$__rate_interval", "1m"), target["legendFormat"]) for target in targets]
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.append((found[1], "{{" + found[2] + "}}"))
    # promtool parses queries only as rules.
    rules = [{"record": f"query_{number}", "expr": query} for number, (query, _) in enumerate(queries)]
    (WORK / "grafana.yaml").write_text(yaml.safe_dump({"groups": [{"name": "grafana", "rules": rules}]}))

    subprocess.run([PROGRAMS / "raftctl", "secret", "--out", WORK / "cluster.secret"], check=True, stdout=subprocess.DEVNULL)
    unit, metrics = unit_commands(), ""
    # `make kubernetes` runs the command line of the StatefulSet. Its restore steps use the same paths as those of Compose.
    for program, recipe, commands, scheme, store, only_joins in [
        (PROGRAMS / "kv", "systemd", unit, "https", "rocksdb", False),
        (PROGRAMS / "kv", "Compose", compose_commands(), "http", "segments", True),
        (SERVICE, "systemd", unit, "https", "segments", True),
        (SERVICE, "Compose", compose_commands(), "http", "segments", True),
        (SERVICE, "Kubernetes", compose_commands(), "http", "segments", False),
    ]:
        write_tokens(f"old-{TOKEN}")
        cluster = Cluster(program, recipe, commands, scheme, store)
        try:
            metrics += check_start(cluster)
            check_rolling_restart(cluster)
            check_restore(cluster, only_joins)
            check_removal(cluster)
        finally:
            cluster.kill()
        print(f"{program.name}, {recipe}, {store}: the start, new tokens, a rolling restart, a restore and a removal work")
    for query, caption in queries + [(alert["expr"], alert["annotations"]["summary"]) for alert in alerts]:
        check_names(query, caption, metrics)
    print(f"the metrics and labels of {len(alerts)} alerts and {len(queries)} queries of the dashboard exist")


main()
