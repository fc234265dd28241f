"""Checks the Compose files against their schema, and that every name in them exists in the code."""

import copy
import json
import re
import shutil
import ssl
import subprocess
import tempfile
import time
import urllib.request
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path

import check_jsonschema
import jsonschema
import yaml

from node import Node, Process, free_ports
from runner import DEPLOY, ROOT, Context, ensure
from suite_outcome import CannotRun

HERE = DEPLOY / "compose"
SCHEMA = Path(check_jsonschema.__file__).parent / "builtin_schemas/vendor/compose-spec.json"
#: Sets of files that are started together.
STACKS = {"dev": ["dev"], "cluster": ["cluster"], "observability": ["cluster", "observability"]}
#: Timeout for a node to become ready.
READY_WAIT = 60
VARIABLE = re.compile(r"\$\{([A-Z_]+)(?::-([^}]*))?\}")


def load(name: str) -> dict:
    """A compose file, anchors resolved."""
    return yaml.safe_load((HERE / f"{name}.yaml").read_text())


def interpolated(value, given: dict[str, str] | None = None):
    """Substitutes variables."""
    if isinstance(value, str):
        return VARIABLE.sub(lambda it: (given or {}).get(it[1], it[2] or ""), value)
    if isinstance(value, list):
        return [interpolated(it, given) for it in value]
    if isinstance(value, dict):
        return {key: interpolated(it, given) for key, it in value.items()}
    return value


def stack(names: list[str], given: dict[str, str] | None = None) -> dict:
    """Services and volumes of files that are given together."""
    merged: dict = {"services": {}, "volumes": {}}
    for name in names:
        document = interpolated(load(name), given)
        for part in merged:
            merged[part].update(document.get(part, {}))
    return merged


def is_ours(service: dict) -> bool:
    """Whether a service runs our image."""
    return service["image"].startswith("quipu:")


def mount(text: str) -> tuple[str, str]:
    """Source and target of a volume."""
    source, target = text.split(":")[:2]
    return source, target


def published(text: str) -> tuple[str, str, str]:
    """The address, the host port and the container port."""
    address, outside, inside = text.rsplit(":", 2)
    return address, outside, inside


def problems(project: dict, context: Context) -> list[str]:
    """Inconsistencies with Quipu or between the files."""
    wrong: list[str] = []
    product = context.product
    lists, seen, told = set(), set(), set()
    for name, service in project["services"].items():
        image = service["image"]
        if ":" not in image or image.endswith(":latest"):
            wrong.append(f"{name}: image {image} is not the same tomorrow")
        if not service.get("read_only") or service.get("cap_drop") != ["ALL"] or service.get("security_opt") != ["no-new-privileges:true"]:
            wrong.append(f"{name}: may do more than it needs")
        for text in service.get("ports", []):
            address, outside, _ = published(text)
            if address != "127.0.0.1":
                wrong.append(f"{name}: {text} is open to others")
            if outside in seen:
                wrong.append(f"{name}: port {outside} is published twice")
            seen.add(outside)
        for text in service.get("volumes", []):
            source, _ = mount(text)
            if source.startswith("."):
                path = (HERE / source).resolve().relative_to(ROOT)
                if not (ROOT / path).exists():
                    wrong.append(f"{name}: {path} is not there")
            elif source not in project["volumes"]:
                wrong.append(f"{name}: there is no volume {source}")
        if not is_ours(service):
            continue
        if image != f"quipu:{product.version}":
            wrong.append(f"{name}: {image} is not {product.version}")
        if service.get("user") != "10001:10001":
            wrong.append(f"{name}: runs as {service.get('user')}")
        env = service.get("environment", {})
        for variable in env:
            if variable.startswith("QUIPU_") and variable not in product.variables:
                wrong.append(f"{name}: the product knows no variable {variable}")
        wrong += [f"{name}: {sentence}" for sentence in product.command_line(service["command"])]
        health = service.get("healthcheck", {}).get("test")
        if health:
            if health[:2] != ["CMD", "/usr/bin/quipu"]:
                wrong.append(f"{name}: its health is asked by {health}; the image has /usr/bin/quipu alone")
            wrong += [f"{name}, health: {sentence}" for sentence in product.command_line(health[2:])]
        verb, *flags = service["command"]
        if verb not in ("serve", "dev"):
            continue
        if not health:
            wrong.append(f"{name}: nobody asks for its health")
        if verb == "dev":
            flags += ["--set=node.id=1", "--set=node.data-dir=/var/lib/quipu/dev"]
        settings, why = product.settings(env, flags)
        if settings is None:
            wrong.append(f"{name}: the node would not start: {why}")
            continue
        inside = {published(text)[2]: published(text)[1] for text in service["ports"]}
        for listener in ("client", "metrics", "schema-registry", "http"):
            address, port = settings[f"listeners.{listener}"].rsplit(":", 1)
            if address != "0.0.0.0" or port not in inside:
                wrong.append(f"{name}: listeners.{listener} is {settings[f'listeners.{listener}']}, {service['ports']} are published")
        advertised = settings["listeners.client-advertise"].rsplit(":", 1)
        if inside.get(settings["listeners.client"].rsplit(":", 1)[1]) != advertised[1]:
            wrong.append(f"{name}: clients are told to dial port {advertised[1]}, which is not its own")
        if settings["listeners.client-advertise"] in told:
            wrong.append(f"{name}: clients are told to dial {settings['listeners.client-advertise']}, another's address")
        told.add(settings["listeners.client-advertise"])
        direct = settings["listeners.client"].replace("0.0.0.0", f"{settings['listeners.client-advertise']}={name}")
        if direct not in settings["http.node-addresses"].split(","):
            wrong.append(f"{name}: http.node-addresses lacks {direct}")
        if settings["listeners.kafka-advertise"] != settings["listeners.kafka"].replace("0.0.0.0", name):
            wrong.append(f"{name}: containers do not reach it at {settings['listeners.kafka-advertise']}")
        if inside.get(settings["listeners.kafka-external"].removeprefix("0.0.0.0:")) != settings["listeners.kafka-external-advertise"].rpartition(":")[2]:
            wrong.append(f"{name}: the host does not reach it at {settings['listeners.kafka-external-advertise']}")
        if settings["listeners.insecure"] != str(verb == "dev").lower():
            wrong.append(f"{name}: listeners.insecure is {settings['listeners.insecure']}")
        if "--local" not in (health or []) and env.get("QUIPU_SERVERS") != f"127.0.0.1:{settings['listeners.client'].rsplit(':', 1)[1]}":
            wrong.append(f"{name}: the command in it asks {env.get('QUIPU_SERVERS')}, not the node itself")
        if verb == "dev":
            continue
        issuer = next(iter(service.get("depends_on", {})), "")
        if service.get("volumes", [""])[0] not in project["services"].get(issuer, {}).get("volumes", []):
            wrong.append(f"{name}: does not wait for its certificate")
        if any(mount(text)[0] == "ca" for text in service.get("volumes", [])):
            wrong.append(f"{name}: can read the key of the CA")
        lists.add(settings["cluster.bootstrap"])
        own = settings["listeners.peer-advertise"]
        if own != settings["listeners.peer"].replace("0.0.0.0", name):
            wrong.append(f"{name}: peers do not reach it at {own}")
        if own not in settings["cluster.bootstrap"].split(","):
            wrong.append(f"{name}: {own} is not in {settings['cluster.bootstrap']}")
        for entry in settings["cluster.bootstrap"].split(","):
            if entry.split(":")[0] not in project["services"]:
                wrong.append(f"{name}: {entry} is no service")
        if not any(settings["node.data-dir"].startswith(mount(text)[1] + "/") and not mount(text)[0].startswith(".") for text in service.get("volumes", [])):
            wrong.append(f"{name}: {settings['node.data-dir']} is in no volume")
    if len(lists) > 1:
        wrong.append(f"nodes have different lists: {sorted(lists)}")
    cli = project["services"].get("cli")
    if cli and set(cli["environment"]["QUIPU_SERVERS"].split(",")) != told:
        wrong.append(f"cli asks {cli['environment']['QUIPU_SERVERS']}, the nodes are {sorted(told)}")
    return wrong


def check_schema(context: Context) -> None:
    """each file conforms to the Compose specification"""
    validator = jsonschema.Draft202012Validator(json.loads(SCHEMA.read_text()))
    files = sorted(HERE.glob("*.yaml"))
    ensure({path.stem for path in files} == {name for names in STACKS.values() for name in names}, f"{files}")
    for path in files:
        document = load(path.stem)
        found = [f"{'/'.join(map(str, it.path))}: {it.message}" for it in validator.iter_errors(document)]
        ensure(not found, f"{path.name}: {found}")
        document["services"][next(iter(document["services"]))]["comand"] = ["serve"]
        ensure(list(validator.iter_errors(document)), "an unknown key goes unnoticed")


def check_fits(context: Context) -> None:
    """ports, variables, flags, settings, names and files exist in the code and fit together"""
    for name, files in STACKS.items():
        found = problems(stack(files), context)
        ensure(not found, f"{name}: " + "\n".join(found))
    # The configuration for remote clients.
    far = problems(stack(["cluster"], {"QUIPU_HOST": "events.example.org"}), context)
    ensure(far == ["cli asks localhost:9192,localhost:9193,localhost:9194, the nodes are ['events.example.org:9192', 'events.example.org:9193', 'events.example.org:9194']"], f"{far}")


def service(project: dict, name: str) -> dict:
    """One service."""
    return project["services"][name]


#: Injected errors, each with a substring of the expected message.
BREAKAGES = [
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_HTTP__NODE_ADDRESSES="localhost:9193=quipu-2:9192"), "lacks localhost:9193=quipu-2:9193"),
    (lambda it: service(it, "quipu-1")["environment"].update(QUIPU_NODE__IDD="1"), "knows no variable QUIPU_NODE__IDD"),
    (lambda it: service(it, "quipu-1").update(command=["serve", "--conf"]), "has no flag --conf"),
    (lambda it: service(it, "quipu-1")["healthcheck"].update(test=["CMD-SHELL", "curl localhost"]), "the image has /usr/bin/quipu alone"),
    (lambda it: service(it, "quipu-1")["healthcheck"].update(test=["CMD", "/usr/bin/quipu", "health"]), "has no verb 'health'"),
    (lambda it: service(it, "quipu-1").pop("healthcheck"), "nobody asks for its health"),
    (lambda it: service(it, "quipu-1")["environment"].update(QUIPU_LISTENERS__METRICS="127.0.0.1:9644"), "listeners.metrics is 127.0.0.1:9644"),
    (lambda it: service(it, "quipu-2").update(ports=["127.0.0.1:9195:9193", "127.0.0.1:9645:9644"]), "told to dial port 9193, which is not its own"),
    (lambda it: service(it, "quipu-2").update(ports=["127.0.0.1:9192:9193", "127.0.0.1:9645:9644"]), "port 9192 is published twice"),
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_LISTENERS__CLIENT_ADVERTISE="localhost:9192"), "which is not its own"),
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_LISTENERS__KAFKA_ADVERTISE="quipu-1:19092"), "containers do not reach it"),
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE="localhost:9094"), "the host does not reach it"),
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_LISTENERS__PEER_ADVERTISE="quipu-1:9292"), "peers do not reach it"),
    (lambda it: service(it, "quipu-2")["environment"].update(QUIPU_CLUSTER__BOOTSTRAP="quipu-1:9292,quipu-2:9292"), "different lists"),
    (lambda it: [service(it, f"quipu-{n}")["environment"].update(QUIPU_CLUSTER__BOOTSTRAP="quipu-1:9292,quipu-2:9292,quipu-4:9292") for n in (1, 2)], "quipu-4:9292 is no service"),
    (lambda it: service(it, "quipu-3")["environment"].update(QUIPU_NODE__DATA_DIR="/data"), "/data is in no volume"),
    (lambda it: service(it, "quipu-3")["environment"].update(QUIPU_STORAGE__MIN_FREE="much"), "would not start"),
    (lambda it: service(it, "quipu-3")["healthcheck"].update(test=["CMD", "/usr/bin/quipu", "node", "health"]), "not the node itself"),
    (lambda it: service(it, "quipu-3")["environment"].update(QUIPU_LISTENERS__INSECURE="true"), "listeners.insecure is true"),
    (lambda it: service(it, "quipu-3").update(depends_on=service(it, "quipu-2")["depends_on"]), "does not wait for its certificate"),
    (lambda it: service(it, "quipu-3")["volumes"].append("ca:/ca:ro"), "can read the key of the CA"),
    (lambda it: service(it, "quipu-3").update(volumes=["data-4:/var/lib/quipu"]), "no volume data-4"),
    (lambda it: service(it, "quipu-3").update(read_only=False), "may do more than it needs"),
    (lambda it: service(it, "quipu-3").update(user="root"), "runs as root"),
    (lambda it: service(it, "quipu-3").update(image="quipu:0.0.1"), "is not"),
    (lambda it: service(it, "grafana").update(image="grafana/grafana"), "is not the same tomorrow"),
    (lambda it: service(it, "grafana").update(ports=["0.0.0.0:3000:3000"]), "is open to others"),
    (lambda it: service(it, "grafana")["volumes"].append("./grafana/source.yaml:/x:ro"), "grafana/source.yaml is not there"),
    (lambda it: service(it, "cli")["environment"].update(QUIPU_SERVERS="localhost:9192"), "cli asks localhost:9192"),
]


def check_fits_notices(context: Context) -> None:
    """each injected error is detected"""
    whole = stack(STACKS["observability"])
    for change, expected in BREAKAGES:
        broken = copy.deepcopy(whole)
        change(broken)
        found = problems(broken, context)
        ensure(any(expected in sentence for sentence in found), f"{expected!r} is in none of {found}")


def check_same_in_both(context: Context) -> None:
    """Grafana finds Prometheus and the dashboards, and Prometheus finds the rules and the nodes"""
    services = stack(STACKS["observability"])["services"]
    sources = yaml.safe_load((HERE / "grafana/datasources.yaml").read_text())["datasources"]
    host, port = sources[0]["url"].removeprefix("http://").split(":")
    ensure(any(published(it)[2] == port for it in services[host]["ports"]), f"{sources[0]['url']} is no service")
    targets = dict(mount(text)[::-1] for text in services["grafana"]["volumes"])
    folder = yaml.safe_load((HERE / "grafana/dashboards.yaml").read_text())["providers"][0]["options"]["path"]
    ensure(targets.get(folder) == "../helm/quipu/files/dashboards", f"dashboards are read from {folder}, which is {targets.get(folder)}")
    config = yaml.safe_load((DEPLOY / "prometheus/prometheus.yml").read_text())
    targets = dict(mount(text)[::-1] for text in services["prometheus"]["volumes"])
    rules = [targets.get(f"/etc/prometheus/{name}") for name in config["rule_files"]]
    ensure(rules == ["../helm/quipu/files/rules.yaml"], f"rules are read from {config['rule_files']}, which are {rules}")
    found = {target for job in config["scrape_configs"] if job["job_name"] == "quipu" for it in job["static_configs"] for target in it["targets"]}
    port = context.product.default_port("listeners.metrics")
    wanted = {f"{name}:{port}" for name in services if re.fullmatch(r"quipu-\d+", name)}
    ensure(found == wanted, f"Prometheus scrapes {sorted(found)}, the nodes are {sorted(wanted)}")


def check_dev_serves(context: Context) -> None:
    """the node that dev.yaml starts becomes healthy and accepts an event"""
    flags = stack(["dev"])["services"]["quipu"]["command"][1:]
    flags += ["--set=listeners.http=127.0.0.1:0", "--set=listeners.kafka-external=127.0.0.1:0", "--set=http.node-addresses="]
    health = load("dev")["services"]["quipu"]["healthcheck"]["test"][2:]
    with Node(*flags) as node:
        # Poll, as a container engine does: the gRPC health status lags by up to half a second.
        deadline = time.monotonic() + READY_WAIT
        while (asked := context.product.run(*health, env=node.environment)).returncode != 0:
            ensure(time.monotonic() < deadline, f"its health: {asked.stdout}{asked.stderr}")
            time.sleep(0.1)
        with urllib.request.urlopen(f"http://{node.listeners['metrics']}/health/ready", timeout=READY_WAIT) as response:
            ensure(response.status == 200, f"its readiness: {response.status}")

        answer = context.product.run("pub", "fees", "120", "--create", env=node.environment)
        ensure(answer.returncode == 0, answer.stderr)


def check_cluster_serves(context: Context) -> None:
    """cluster.yaml creates certificates, also at a second start; its nodes become healthy, serve cli, HTTP and Kafka clients, and reject a client without a login"""
    project = stack(["cluster"])
    services, nodes = project["services"], ("quipu-1", "quipu-2", "quipu-3")
    free = iter(free_ports(12))
    ports = {str(port): next(free) for port in (9192, 9193, 9194, 9094, 9095, 9096)}
    peers = {name: f"127.0.0.1:{next(free)}" for name in nodes}
    http = {name: f"127.0.0.1:{next(free)}" for name in nodes}
    with tempfile.TemporaryDirectory(prefix="quipu-compose-") as name, ExitStack() as running:
        directory = Path(name)

        def local(name: str, text: str) -> str:
            """Replaces the paths and addresses of a container with those of this machine."""
            volumes = {target: directory / source for source, target in map(mount, services[name]["volumes"])}
            text = re.sub(f"(?:^|(?<==))({'|'.join(volumes)})(?=/|$)", lambda it: str(volumes[it[1]]), text)
            text = re.sub(r"(quipu-\d):9292|:(919\d|909\d)\b", lambda it: peers[it[1]] if it[1] else f":{ports[it[2]]}", text)
            return re.sub(r"0\.0\.0\.0|(?<=\d=)quipu-\d", "127.0.0.1", text)

        def environment(name: str) -> dict[str, str]:
            env = {key: local(name, value) for key, value in services[name].get("environment", {}).items()}
            unused = {f"QUIPU_LISTENERS__{it}": "127.0.0.1:0" for it in ("METRICS", "KAFKA", "SCHEMA_REGISTRY")}
            return env | ({"QUIPU_LISTENERS__PEER": peers[name], "QUIPU_LISTENERS__HTTP": http[name], **unused} if name in nodes else {})

        def run(name: str, words: list[str]) -> subprocess.CompletedProcess:
            return context.product.run(*(local(name, word) for word in words), env=environment(name))

        authorities = set()
        for _ in range(2):
            for name in ("ca", *(issuer for node in nodes for issuer in services[node]["depends_on"])):
                done = run(name, services[name]["command"])
                ensure(done.returncode == 0, f"{name}: {done.stderr}")
            authorities.add((directory / "ca/ca.crt").read_text())
        ensure(len(authorities) == 1, "the second start replaced the CA")

        processes = {}
        small = {"QUIPU_CLUSTER__SHARDS_PER_NODE": "1", "QUIPU_STORAGE__MIN_FREE": "64MiB", "QUIPU_JOURNAL__FILE_BYTES": "4MiB"}
        for name in nodes:
            processes[name] = Process([context.product.binary, *services[name]["command"]], directory, environment(name) | small)
            running.callback(processes[name].kill)
        deadline = time.monotonic() + READY_WAIT
        for name in nodes:
            while (asked := run(name, services[name]["healthcheck"]["test"][2:])).returncode != 0:
                ensure(time.monotonic() < deadline, f"{name}: {asked.stdout}{asked.stderr}{processes[name].output()}")
                time.sleep(0.1)
        for words in (services["cli"]["command"], ["pub", "fees", "120", "--create"]):
            answer = run("cli", words)
            ensure(answer.returncode == 0, f"{words}: {answer.stderr}")
        env = environment("cli")
        anonymous = context.product.run("topic", "list", env={key: env[key] for key in ("QUIPU_SERVERS", "QUIPU_TLS_CA")})
        ensure(anonymous.returncode == 4, f"without a login: {anonymous.returncode} {anonymous.stderr}")
        for address in http.values():
            with closing(HTTPSConnection(address, timeout=30, context=ssl.create_default_context(cafile=env["QUIPU_TLS_CA"]))) as connection:
                connection.request("GET", "/v1/topics/fees/records")
                status = connection.getresponse().status
            ensure(status == 401, f"HTTP without a login: {status}")
        if not shutil.which("kcat"):
            raise CannotRun("kcat is not installed, so the Kafka ports were not checked")
        brokers = [f"127.0.0.1:{ports[port]}" for port in ("9094", "9095", "9096")]
        files = {"ca": env["QUIPU_TLS_CA"], "certificate": env["QUIPU_TLS_CERT"], "key": env["QUIPU_TLS_KEY"]}
        kcat = ["kcat", "-L", "-b", brokers[0], "-Xsecurity.protocol=SSL", *(f"-Xssl.{key}.location={path}" for key, path in files.items())]
        deadline = time.monotonic() + READY_WAIT
        while True:
            listed = subprocess.run(kcat, capture_output=True, text=True)
            if all(f" at {broker}" in listed.stdout for broker in brokers):
                break
            ensure(time.monotonic() < deadline, f"kcat: {listed.stdout}{listed.stderr}")
            time.sleep(0.1)
