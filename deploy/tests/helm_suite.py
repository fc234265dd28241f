"""Checks what the chart renders and rejects, and that every name in it exists in the code."""

import copy
import json
import re
import tarfile
import tempfile
from pathlib import Path

import helm_python
import kubernetes_validate
import yaml

import cert_manager
import chart
import crds
import invariants
import readme
import settings_schema
from chart import CHART, Refused, cases
# The runner finds checks by their names in this module.
from helm_live import check_cert_manager, check_certificates_fit, check_own_secrets
from runner import DEPLOY, ROOT, Context, compare, ensure

FIXTURES = DEPLOY / "tests/fixtures"
JOURNAL = {"storage": {"journal": {"size": "10Gi"}}}
KUBERNETES = ("1.28", "1.33", "1.37")
#: The first Kubernetes version that supports each kind.
SINCE = {"ValidatingAdmissionPolicy": "1.30", "ValidatingAdmissionPolicyBinding": "1.30"}


def rendered(values: dict) -> dict[str, str]:
    """The manifests, rendered with fixture rules and dashboards."""
    dashboards = {"overview.json": (FIXTURES / "overview.json").read_text()}
    with chart.with_files((FIXTURES / "rules.yaml").read_text(), dashboards) as path:
        return chart.render(values, path)


def refused(values: dict, **options) -> str:
    """The error message with which the values are rejected."""
    try:
        chart.render(values, **options)
    except Refused as reason:
        return str(reason)
    return ""


def check_lint(context: Context) -> None:
    """the chart passes `helm lint --strict`"""
    report = helm_python.lint(str(CHART), chart.SECURE, strict=True, kube_version="v1.33.0")
    # Info (1): a recommendation, such as an icon.
    found = [it for it in report["messages"] if it["severity"] > 1]
    ensure(not found and not report["errors"], json.dumps(report, indent=2))


def check_versions(context: Context) -> None:
    """chart and image have the version of the workspace"""
    metadata = yaml.safe_load((CHART / "Chart.yaml").read_text())
    for key in ("version", "appVersion"):
        ensure(metadata[key] == context.product.version, f"Chart.yaml: {key} is {metadata[key]}, the workspace is {context.product.version}")


def check_kubernetes(context: Context) -> None:
    """every object is valid in Kubernetes 1.28, 1.33 and 1.37, with unknown fields rejected"""
    count = 0
    valid = set()
    for name, values in cases().items():
        for document in chart.documents(rendered(values)):
            if document["kind"] in cert_manager.KINDS:
                continue
            if document["kind"] in crds.SCHEMAS:
                found = crds.problems(document)
                ensure(not found, f"{name}: {found}")
                continue
            for version in KUBERNETES:
                if tuple(map(int, version.split("."))) < tuple(map(int, SINCE.get(document["kind"], "1.0").split("."))):
                    continue
                count += 1
                # Many objects are the same in several cases, and each validation loads the schemas again.
                key = (version, json.dumps(document, sort_keys=True))
                if key in valid:
                    continue
                try:
                    kubernetes_validate.validate(document, version, strict=True)
                except kubernetes_validate.ValidationError as error:
                    raise AssertionError(f"{name}, Kubernetes {version}, {invariants.name_of(document)}: {error.message} at {list(error.path)}") from error
                valid.add(key)
    ensure(count > 100, f"only {count} objects were looked at")


def check_kubernetes_notices(context: Context) -> None:
    """the schemas of Kubernetes and of the operator reject invalid objects"""
    for kind, change in (
        ("StatefulSet", lambda it: it["spec"].update(replicaz=3)),
        ("StatefulSet", lambda it: it["spec"].update(replicas="three")),
        ("Service", lambda it: it["spec"]["ports"][0].update(port="client")),
        ("ServiceMonitor", lambda it: it["spec"]["endpoints"][0].update(intervall="15s")),
        ("PrometheusRule", lambda it: it["spec"]["groups"][0]["rules"][0].pop("expr")),
    ):
        document = invariants.of_kind(chart.documents(rendered(cases()["everything"])), kind)[0]
        change(document)
        if kind in crds.SCHEMAS:
            ensure(crds.problems(document), f"{kind}: the change went unnoticed")
            continue
        try:
            kubernetes_validate.validate(document, "1.33", strict=True)
        except kubernetes_validate.ValidationError:
            continue
        raise AssertionError(f"{kind}: the change went unnoticed")


def check_invariants(context: Context) -> None:
    """ports, flags, settings and files in the manifests exist in the code and fit together"""
    for name, values in cases().items():
        found = invariants.inspect(chart.documents(rendered(values)), context.product)
        ensure(not found, f"{name}:\n" + "\n".join(found))


def node(documents: list[dict]) -> dict:
    """The nodes' container."""
    return invariants.of_kind(documents, "StatefulSet")[0]["spec"]["template"]["spec"]["containers"][0]


def stateful_set(documents: list[dict]) -> dict:
    """The StatefulSet of the nodes."""
    return invariants.of_kind(documents, "StatefulSet")[0]


def secret(documents: list[dict]) -> dict:
    """The volume with the nodes' certificate."""
    return next(it["secret"] for it in stateful_set(documents)["spec"]["template"]["spec"]["volumes"] if it["name"] == "tls")


def edit(documents: list[dict], old: str, new: str) -> None:
    """Changes the nodes' settings."""
    node(documents)["env"] = json.loads(json.dumps(node(documents)["env"]).replace(old, new))


def kafka_external(**values: object) -> dict:
    """Values with both Kafka ports."""
    return {"kafka": {"external": {"enabled": True, "address": "kafka-{ordinal}.example.org:9092", **values}}}


#: Injected errors, each with a substring of the expected message.
BREAKAGES = [
    ("verb", lambda it: node(it).update(args=["server"]), "has no verb 'server'"),
    ("flag", lambda it: node(it).update(args=["serve", "--conf", "x"]), "has no flag --conf"),
    ("arguments", lambda it: node(it).update(args=["node", "decommission", "--yes"]), "wants 1 argument(s), there are 0"),
    ("flag without value", lambda it: node(it).update(args=["serve", "--set"]), "--set wants a value"),
    ("flag of a hook", lambda it: node(it)["lifecycle"]["preStop"]["exec"]["command"].append("--forr"), "has no flag --forr"),
    ("setting", lambda it: edit(it, "DATA_DIR", "DATA_DIRR"), "unknown setting"),
    ("data directory", lambda it: edit(it, "/var/lib/quipu/data", "/data"), "is not in a folder of the volume"),
    ("root of the volume", lambda it: edit(it, "/var/lib/quipu/data", "/var/lib/quipu"), "is not in a folder of the volume"),
    ("Kafka's address", lambda it: edit(it, "example.org:9092", "example.org:9093"), "do not reach it at kafka-1.example.org:9093"),
    ("Kafka's policy", lambda it: invariants.of_kind(it, "NetworkPolicy")[0]["spec"]["ingress"][1]["ports"].remove({"port": "kafka-external"}), "blocks the port kafka-external"),
    ("selector with a version", lambda it: stateful_set(it)["spec"]["selector"]["matchLabels"].update({"helm.sh/chart": "quipu-0.1.0"}), "cannot change, and has helm.sh/chart"),
    ("claim with a version", lambda it: stateful_set(it)["spec"]["volumeClaimTemplates"][0]["metadata"]["labels"].update({"app.kubernetes.io/version": "1"}), "cannot change, and has app.kubernetes.io/version"),
    ("wide selector", lambda it: invariants.of_kind(it, "Service")[0]["spec"]["selector"].pop("app.kubernetes.io/component"), "not the nodes alone"),
    ("wide budget", lambda it: invariants.of_kind(it, "PodDisruptionBudget")[0]["spec"]["selector"]["matchLabels"].pop("app.kubernetes.io/component"), "not the nodes alone"),
    ("root", lambda it: stateful_set(it)["spec"]["template"]["spec"]["securityContext"].pop("runAsUser"), "runs as root"),
    ("writable root", lambda it: node(it)["securityContext"].update(readOnlyRootFilesystem=False), "readOnlyRootFilesystem is False"),
    ("capabilities", lambda it: node(it)["securityContext"].update(capabilities={"drop": ["NET_RAW"]}), "securityContext.capabilities"),
    ("token", lambda it: stateful_set(it)["spec"]["template"]["spec"].pop("automountServiceAccountToken"), "a token is mounted"),
    ("rights", lambda it: invariants.of_kind(it, "Role")[0]["rules"].append({"resources": ["pods"], "verbs": ["create"]}), "access to every Secret"),
    ("name of a hook", lambda it: it.append(invariants.of_kind(it, "Pod")[0]), "is rendered twice"),
    ("service links", lambda it: stateful_set(it)["spec"]["template"]["spec"].pop("enableServiceLinks"), "variables of every service"),
    ("resources", lambda it: node(it).pop("resources"), "asks for no resources"),
    ("key for all users", lambda it: secret(it).pop("defaultMode"), "needs mode 0440 and an fsGroup"),
    ("key of the CA", lambda it: secret(it).update(secretName="quipu-ca"), "secret quipu-ca is not that of a node or a user"),
    ("issuer", lambda it: invariants.of_kind(it, "Issuer")[1]["metadata"].update(name="other"), "issuer quipu-ca is not rendered"),
    ("policy's port", lambda it: invariants.of_kind(it, "NetworkPolicy")[0]["spec"]["ingress"][1]["ports"][0].update(port="grpc"), "no container has a port 'grpc'"),
    ("monitor's port", lambda it: invariants.of_kind(it, "ServiceMonitor")[0]["spec"]["endpoints"][0].update(port="web"), "has no port web"),
    ("monitor's path", lambda it: invariants.of_kind(it, "ServiceMonitor")[0]["spec"]["endpoints"][0].update(path="/metricz"), "has no path /metricz"),
    ("monitor's selector", lambda it: invariants.of_kind(it, "ServiceMonitor")[0]["spec"]["selector"]["matchLabels"].pop("app.kubernetes.io/component"), "every pod is to be scraped once"),
    ("job of the alerts", lambda it: invariants.of_kind(it, "ServiceMonitor")[0]["spec"]["endpoints"][0]["relabelings"][0].update(replacement="quipu-nodes"), "asks for job 'quipu'"),
]


def check_invariants_notice(context: Context) -> None:
    """a violation of each invariant is detected"""
    values = {
        **kafka_external(),
        "networkPolicy": {"enabled": True, "clients": [{"podSelector": {}}]},
        "topology": {"topics": [{"name": "fees"}]},
        "monitoring": {"serviceMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}},
    }
    whole = chart.documents(rendered(values))
    ensure(not invariants.inspect(copy.deepcopy(whole), context.product), "nothing is broken yet")
    for what, change, expected in BREAKAGES:
        broken = copy.deepcopy(whole)
        change(broken)
        found = invariants.inspect(broken, context.product)
        ensure(any(expected in sentence for sentence in found), f"{what}: {expected!r} is in none of {found}")


#: Invalid values, each with a substring of the expected error.
REFUSED = [
    ({"replica": 3}, "'replica' not allowed"),
    ({"replicas": 0}, "minimum"),
    ({"replicas": "3"}, "want integer"),
    ({"replicas": 2}, "2 nodes cannot tolerate a failure"),
    ({"archive": {"url": "/tmp"}}, "/archive/url"),
    ({"archive": {"url": "/archive"}}, "archive.volumeClaim"),
    ({"archive": {"url": "s3://acme", "volumeClaim": "shared"}}, "archive.volumeClaim"),
    ({"archive": {"s3Secret": "s3"}}, "set archive.url"),
    ({"config": {"audit": {"archive": True}}}, "set archive.url"),
    ({"archive": {"url": "s3://acme", "s3Secret": "s3"}, "sinks": {"a": {"file": "sinks: []", "envFrom": [{"secretRef": {"name": "s3"}}]}}}, "belongs to the release"),
    ({"backup": {"url": "gs://acme"}}, "/backup/url"),
    ({"backup": {"url": "s3://acme"}}, "backup.keySecret"),
    ({"backup": {"url": "s3://acme", "keySecret": "key", "unencrypted": True}}, "but not both"),
    ({"backup": {"url": "/backup"}}, "backup.volumeClaim"),
    ({"backup": {"url": "s3://acme", "volumeClaim": "backups"}}, "backup.volumeClaim"),
    ({"backup": {"url": "s3://acme", "schedule": "hourly"}}, "/backup/schedule"),
    ({"rules": {"a": {"topics": ["fees"]}}}, "missing property 'file'"),
    ({"rules": {it: {"file": [], "group": "g"} for it in "ab"}}, "share the group g"),
    ({"sinks": {it: {"file": "sinks: [{name: s}]"} for it in "ab"}}, "share the group sink.s"),
    ({"sinks": {"a": {"file": {"sinks": [{"webhook": {"secret": "${KEY}"}}]}}}}, "uses ${KEY}"),
    ({"sinks": {"a": {"file": {}, "volumes": [{"name": "token"}]}}}, "the name token is in use"),
    ({"outbox": {"a": {"postgres": {"secret": "shop"}}}}, "missing property 'topics'"),
    ({"image": {"tag": "latest"}}, "/image/tag"),
    ({"image": {"digest": "sha256:12"}}, "/image/digest"),
    ({"image": {"pullPolicy": "Sometimes"}}, "/image/pullPolicy"),
    ({"config": {"storage": {"min-fre": "2GiB"}}}, "'min-fre' not allowed"),
    ({"config": {"storag": {}}}, "'storag' not allowed"),
    ({"config": {"node": {"id": 3}}}, "'id' not allowed"),
    ({"config": {"cluster": {"bootstrap": ["1@a:1"]}}}, "'bootstrap' not allowed"),
    ({"config": {"listeners": {"client": "0.0.0.0:1"}}}, "'listeners' not allowed"),
    ({"tls": {}}, "choose how the cluster is secured: --set tls.source=cert-manager"),
    ({"tls": {"source": "vault"}}, "/tls/source"),
    ({"tls": {"source": "secret"}, "insecure": True}, "contradict each other"),
    ({"tls": {"source": "secret", "adminSecret": "quipu-tls"}}, "need a Secret each"),
    ({"tls": {"source": "cert-manager", "certManager": {"issuerRef": {"kind": "Issuer"}}}}, "missing property 'name'"),
    ({"tls": {"source": "cert-manager", "certManager": {"duration": "90d"}}}, "/tls/certManager/duration"),
    ({"config": {"tls": {"key": "/key"}}}, "'key' not allowed"),
    ({"config": {"tls": {"client": "accept"}}, "insecure": True}, "config.tls has no effect"),
    ({"config": {"auth": {"client": "accept"}}}, "leaves the cluster open"),
    ({"config": {"auth": {"admin-token": "secret"}}}, "/config/auth/admin-token"),
    ({"listeners": {"client": {"port": 9292}}}, "need a port each"),
    ({"listeners": {"bindAddress": "localhost"}}, "/listeners/bindAddress"),
    ({"listeners": {"kafka": {"port": 9092}}}, "'kafka' not allowed"),
    ({"http": {"port": 9644}}, "need a port each"),
    ({"http": {"oidcSecret": "sso"}}, "the login with a provider needs"),
    ({"config": {"console": {"oidc-issuer": "https://id", "oidc-client-id": "quipu"}}}, "the login with a provider needs"),
    ({"schemaRegistry": {"enabled": True, "port": 9192}}, "need a port each"),
    ({"kafka": {"port": 9192}}, "need a port each"),
    ({"kafka": {"enabled": False, "external": {"enabled": True}}}, "needs kafka.enabled"),
    (kafka_external(containerPort=9092), "need a port each"),
    (kafka_external(address=""), "is not host:port"),
    (kafka_external(address="a:7000{ordinal}"), '"a:70001" is not host:port'),
    (kafka_external(address="a:9092"), "each pod needs its own address"),
    (kafka_external(type="NodePort"), "each pod needs its own node port"),
    ({**kafka_external(), "networkPolicy": {"enabled": True}}, "would block external clients"),
    ({"external": {"enabled": True}}, "external.addresses: 0 are given for 3 replicas"),
    ({"external": {"enabled": True, "addresses": ["a", "b", "c"]}}, "/external/addresses/0"),
    ({"external": {"enabled": True, "type": "NodePort", "addresses": ["a:1", "b:1", "c:1"]}}, "external.nodePorts: 0 are given"),
    ({"storage": {"size": "20"}}, "/storage/size"),
    ({"storage": {"journal": {"size": "10"}}}, "/storage/journal/size"),
    ({"storage": {"journal": {"size": "5119Mi"}}}, "use at least 5120Mi"),
    ({**JOURNAL, "config": {"storage": {"journal-bytes-kept": "8GB", "checkpoint-bytes": 1 << 28}}}, "can need 10573Mi"),
    ({**JOURNAL, "config": {"journal": {"file-bytes": "1GiB"}, "cluster": {"shards-per-node": 4}}}, "can need 6272Mi"),
    ({**JOURNAL, "extraVolumes": [{"name": "journal", "emptyDir": {}}]}, "the name journal is in use"),
    ({"storage": {"accessModes": ["ReadWriteMany"]}}, "/storage/accessModes"),
    ({"updateStrategy": {"partition": 4}}, "no pod would be updated"),
    ({"rack": {"byOrdinal": {"1": "a", "3": "c"}}}, "pod 2 has no rack"),
    ({"service": {"nodePort": 31000}}, "needs service.type"),
    ({"commonLabels": {"app.kubernetes.io/name": "log"}}, "is set by the chart"),
    ({"extraEnv": [{"name": "QUIPU_CLUSTER__JOIN", "value": "a:1"}]}, "is set by the chart"),
    ({"extraVolumes": [{"name": "tmp", "emptyDir": {}}]}, "the name tmp is in use"),
    ({"listeners": {"bindAddress": "127.0.0.1"}}, "/listeners/bindAddress"),
    ({"config": {"auth": {"admins": "alice,db-admin"}}}, "must include admin"),
    ({"antiAffinity": "strict"}, "/antiAffinity"),
    ({"topology": {"topics": [{"partitions": 3}]}}, "missing property 'name'"),
    ({"topology": {"topics": [{"name": "fees", "replication": 5}]}}, "topic fees needs 5 replicas, but there are only 3 nodes"),
    ({"extraEnv": [{"name": "QUIPU_NODE__ID", "value": "7"}]}, "is set by the chart"),
    ({"extraEnv": [{"value": "7"}]}, "missing property 'name'"),
    ({"monitoring": {"serviceMonitor": {"interval": "often"}}}, "/monitoring/serviceMonitor/interval"),
]


def check_refusals(context: Context) -> None:
    """invalid values are rejected with a clear message"""
    for values, expected in REFUSED:
        words = refused(values)
        ensure(expected in words, f"{values}: {expected!r} is not in {words!r}")


def check_release_names(context: Context) -> None:
    """a release needs fullnameOverride if a Service cannot have its name, or if another release's hook has it"""
    for release in "2026-events", "events.prod", "quipu-cluster-id":
        ensure("set fullnameOverride" in refused({}, release=release), f"{release} is accepted")
        chart.render({"fullnameOverride": "events"}, release=release)
    chart.render({}, release="events-2026")


def check_hooks_spare_foreign_objects(context: Context) -> None:
    """the temporary StatefulSet and ConfigMap, and the account of the hooks, have names that nobody else would choose"""
    made = chart.render({"topology": {"topics": [{"name": "fees"}]}})
    for template in "hooks.yaml", "hooks-files.yaml":
        name = next(yaml.safe_load_all(made[template]))["metadata"]["name"]
        ensure(re.search("-[0-9a-f]{6}-", name), name)

    account, role, binding = yaml.safe_load_all(made["hooks-rbac.yaml"])
    pods = [it for it in invariants.of_kind(chart.documents(made), "Pod") if it["spec"]["automountServiceAccountToken"]]
    names = {it["name"] for it in (account["metadata"], role["metadata"], binding["metadata"], binding["roleRef"], *binding["subjects"])}
    names |= {it["spec"]["serviceAccountName"] for it in pods}
    ensure(pods and names == {"quipu-387dc0-hooks"}, f"{names}")


def check_claims_are_kept(context: Context) -> None:
    """Argo CD may neither prune nor delete a volume claim"""
    values = {"storage": {**JOURNAL["storage"], "annotations": {"team": "a"}}}
    expected = {"team": "a", "argocd.argoproj.io/sync-options": "Prune=false,Delete=false"}
    for claim in stateful_set(chart.documents(chart.render(values)))["spec"]["volumeClaimTemplates"]:
        ensure(expected.items() <= claim["metadata"]["annotations"].items(), f"{claim}")


def check_components_are_confined(context: Context) -> None:
    """a component gets neither the rights nor the data of the nodes, hooks and backups"""

    def sink(**entry: object) -> dict:
        return {"sinks": {"a": {"file": "sinks: []", **entry}}, "backup": {"url": "/backup", "volumeClaim": "saved", "keySecret": "key"}}

    def volume(**source: object) -> dict:
        return sink(volumes=[{"name": "v", **source}])

    for values, expected in (
        (sink(allow=["govern"]), "no component needs govern"),
        (sink(labels={"quipu/hook-of": "quipu"}), "is set by the chart"),
        (sink(serviceAccountName="quipu-387dc0-hooks"), "account quipu-387dc0-hooks belongs"),
        (sink(volumeMounts=[{"name": "admin", "mountPath": "/a"}]), "admin is not one of its volumes"),
        (sink(envFrom=[{"secretRef": {"name": "quipu-ca"}}]), "Secret quipu-ca belongs"),
        (sink(env=[{"name": "A", "valueFrom": {"secretKeyRef": {"name": "key", "key": "a"}}}]), "Secret key belongs"),
        (sink(env=[{"name": "A", "valueFrom": {"secretKeyRef": {"name": "a, subPath: b", "key": "a"}}}]), "not the name of a Secret"),
        (sink(annotations={"z": "a\nb\u2028paused: true"}), "line separator"),
        (volume(secret={"secretName": "quipu-admin"}), "Secret quipu-admin belongs"),
        (volume(projected={"sources": [{"secret": {"name": "quipu-tls"}}]}), "Secret quipu-tls belongs"),
        (volume(persistentVolumeClaim={"claimName": "data-quipu-1"}), "claim data-quipu-1 belongs"),
        (volume(persistentVolumeClaim={"claimName": "saved"}), "claim saved belongs"),
        (volume(**{"<<": {"secret": {"secretName": "quipu-admin"}}}), "has the key"),
        (volume(hostPath={"path": "/"}), "use a volume claim"),
    ):
        words = refused(values)
        ensure(expected in words, f"{values}: {expected!r} is not in {words!r}")

    documents = chart.documents(chart.render({**sink(), "networkPolicy": {"enabled": True}}))
    pod = invariants.of_kind(documents, "Deployment")[0]["spec"]["template"]
    ensure(pod["spec"]["serviceAccountName"] == "quipu-components", "the sink shares an account")
    rules = [rule for it in invariants.of_kind(documents, "NetworkPolicy") for rule in it["spec"]["ingress"]]
    peers = [it["from"] for it in rules if {"port": "peer"} in it["ports"]]
    ensure(peers == [[{"podSelector": stateful_set(documents)["spec"]["selector"]}]], f"the peer port admits {peers}")


def check_chart_version_restarts_nothing(context: Context) -> None:
    """no lasting pod has the chart's version, which Flux can change at every commit"""
    for name in "everything", "stopped":
        for owner, labels, _ in invariants.pod_specs(chart.documents(chart.render(cases()[name]))):
            ensure(owner["kind"] in ("Pod", "CronJob") or "helm.sh/chart" not in labels, invariants.name_of(owner))


def check_journal_defaults(context: Context) -> None:
    """the size of the journal's volume is checked with Quipu's default settings"""
    page, config = (ROOT / "docs/reference/config.md").read_text(), {}
    for section, key in ("cluster", "shards-per-node"), ("storage", "checkpoint-bytes"), ("storage", "journal-bytes-kept"), ("journal", "file-bytes"):
        config.setdefault(section, {})[key] = re.search(rf"\| `{section}.{key}` \|[^|]*\| `(\w+)`", page)[1]
    small = {"storage": {"journal": {"size": "1Mi"}}}
    ours, theirs = refused(small), refused({**small, "config": config})
    ensure("too small" in ours and ours == theirs, f"{ours} differs from {theirs}")


def check_same_for_every_tool(context: Context) -> None:
    """no template depends on live objects, the kind of operation, the time or randomness"""
    forbidden = re.compile(r"\b(lookup|getHostByName|now|uuidv4|shuffle|(rand|gen)[A-Z]\w+|Release\.(IsInstall|IsUpgrade|Revision))\b")
    for template in (CHART / "templates").iterdir():
        for action in re.findall(r"\{\{.*?\}\}", template.read_text(), re.DOTALL):
            code = re.sub(r'/\*.*?\*/|"(\\.|[^"\\])*"', "", action, flags=re.DOTALL)
            ensure(not forbidden.search(code), f"{template.name}: `helm template` would render {action} differently")


def check_completeness(context: Context) -> None:
    """values, schema, README and templates list the same values"""
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    schema = json.loads((CHART / "values.schema.json").read_text())

    def walk(known: dict, described: dict, path: str) -> None:
        properties = described.get("properties")
        if properties is None:
            return
        ensure(described.get("additionalProperties") is False, f"the schema takes anything at {path or 'the top'}")
        if path == ".config":
            return
        missing = set(properties) - set(known) - ({"global"} if not path else set())
        ensure(not missing, f"values.yaml lacks {[path + '.' + it for it in sorted(missing)]}")
        unknown = set(known) - set(properties)
        ensure(not unknown, f"the schema lacks {[path + '.' + it for it in sorted(unknown)]}")
        for key, value in known.items():
            if isinstance(value, dict):
                walk(value, properties[key], f"{path}.{key}")

    walk(values, schema, "")
    used = set()
    for template in (CHART / "templates").rglob("*"):
        if template.is_file():
            used |= set(re.findall(r"\.Values\.([A-Za-z]+)", template.read_text()))
            used |= set(re.findall(r"\$values\.([A-Za-z]+)", template.read_text()))
    ensure(used == set(values), f"templates use {sorted(used - set(values))} beside what there is, and not {sorted(set(values) - used)}")


def check_settings_schema(context: Context) -> None:
    """the schema has every setting of the reference page"""
    path = CHART / "values.schema.json"
    schema = json.loads(path.read_text())
    schema["properties"]["config"] = settings_schema.made(context.product.reference)
    compare(path, json.dumps(schema, indent=2) + "\n", context.update)


def check_reference_is_of_the_binary(context: Context) -> None:
    """the binary under test matches the reference page"""
    made = context.product.run("config", "reference").stdout.strip()
    page = (ROOT / "docs/reference/config.md").read_text().strip()
    ensure(made == page, f"{context.product.binary} prints another reference than docs/reference/config.md: build it again, or `cargo xtask docs`")


def check_default_ports(context: Context) -> None:
    """the chart's default ports are Quipu's default ports"""
    listeners = yaml.safe_load((CHART / "values.yaml").read_text())["listeners"]
    for name in ("client", "peer", "metrics"):
        ours, theirs = listeners[name]["port"], context.product.default_port(f"listeners.{name}")
        ensure(ours == theirs, f"listeners.{name}.port is {ours}, the product's is {theirs}")


def check_readme(context: Context) -> None:
    """the table of values in README.md is made from values.yaml"""
    path = CHART / "README.md"
    compare(path, readme.with_table(path.read_text(), (CHART / "values.yaml").read_text()), context.update)


def check_scaling_restarts_nothing(context: Context) -> None:
    """the pod template does not depend on the number of pods"""
    for name in "defaults", "external", "five":
        one, three = (stateful_set(chart.documents(chart.render({**cases()[name], "replicas": it})))["spec"]["template"] for it in (1, 3))
        ensure(one == three, f"{name}: {one} differs from {three}")


def check_console_name(context: Context) -> None:
    """the console is named after the namespace and the release, unless the values name it or the cluster"""
    for config, expected in ({}, ["events/quipu"]), ({"console": {"name": "live"}}, ["live"]), ({"cluster": {"name": "prod"}}, []):
        env = node(chart.documents(chart.render({"config": config})))["env"]
        found = [it["value"] for it in env if it["name"] == "QUIPU_CONSOLE__NAME"]
        ensure(found == expected, f"{config}: {found} instead of {expected}")


def check_scaling_warning(context: Context) -> None:
    """the notes warn against `kubectl scale` if no policy denies it"""
    notes = chart.render({"scaling": {"admissionPolicy": False}})["NOTES.txt"]
    ensure("NEVER SCALE DOWN" in notes, notes)


def check_racks(context: Context) -> None:
    """a ClusterRole exists only to read racks, the notes warn without racks, and the node has no token"""
    for rack, has_role, warns in (
        ({}, True, False),
        ({"byOrdinal": {"1": "a", "2": "b", "3": "c"}}, False, False),
        ({"nodeLabel": ""}, False, True),
        ({"nodeLabel": "", "podLabel": ""}, False, True),
    ):
        made = chart.render({"rack": rack})
        documents = chart.documents(made)
        ensure(bool(invariants.of_kind(documents, "ClusterRole")) == has_role, f"{rack}: the ClusterRole")
        ensure(("NO RACKS" in made["NOTES.txt"]) == warns, f"{rack}: {made['NOTES.txt']}")
        ensure("init-token" not in [it["name"] for it in node(documents)["volumeMounts"]], f"{rack}: the node has a token")


def check_monitoring_files(context: Context) -> None:
    """alerts and dashboards keep their texts, and nothing is rendered where they are absent"""
    on = {"monitoring": {"prometheusRule": {"enabled": True}, "dashboards": {"enabled": True}}}
    with chart.with_files(None, {}) as path:
        made = chart.render(on, path)
        kinds = [it["kind"] for it in chart.documents(made)]
        ensure("PrometheusRule" not in kinds and kinds.count("ConfigMap") == 1, f"{kinds}")
        ensure("packaged without rules" in made["NOTES.txt"] and "packaged without dashboards" in made["NOTES.txt"], "and it says so")
    with chart.with_files((FIXTURES / "rules.yaml").read_text(), {"overview.json": (FIXTURES / "overview.json").read_text()}) as path:
        documents = chart.documents(chart.render(on, path))
        rule = invariants.of_kind(documents, "PrometheusRule")[0]
        original = yaml.safe_load((FIXTURES / "rules.yaml").read_text())["groups"][0]["rules"][0]
        carried = rule["spec"]["groups"][-1]["rules"][0]
        # The alert suite evaluates the expressions, which are limited to the release.
        ensure(original.pop("expr") in carried.pop("expr") and carried == original, "rules are carried as they are")
        dashboard = invariants.of_kind(documents, "ConfigMap")[1]["data"]["overview.json"]
        ensure(json.loads(dashboard) == json.loads((FIXTURES / "overview.json").read_text()), "dashboards as well")
    # With the real files, the objects must be valid and refer to existing job names.
    documents = chart.documents(chart.render({"monitoring": {**on["monitoring"], "serviceMonitor": {"enabled": True}}}))
    ensure(not invariants.inspect(documents, context.product), f"{invariants.inspect(documents, context.product)}")
    for document in documents:
        ensure(len(json.dumps(document)) < 1_000_000, f"{invariants.name_of(document)} is too large for Kubernetes")
        ensure(document["kind"] not in crds.SCHEMAS or not crds.problems(document), f"{crds.problems(document) if document['kind'] in crds.SCHEMAS else ''}")


def check_package(context: Context) -> None:
    """the packaged chart has everything it needs and nothing else"""
    with tempfile.TemporaryDirectory(prefix="quipu-package-") as directory:
        with chart.load() as loaded:
            archive = loaded.save(directory)
        with tarfile.open(archive) as tar:
            names = {name.removeprefix("quipu/") for name in tar.getnames()}
        for wanted in ("Chart.yaml", "values.yaml", "values.schema.json", "README.md", "templates/NOTES.txt", "templates/statefulset.yaml"):
            ensure(wanted in names, f"{wanted} is not in the package")
        odd = [name for name in names if name.startswith(("tests/", "cases/")) or name.endswith((".py", "~"))]
        ensure(not odd, f"{odd} are in the package")
        ensure(chart.render({}, Path(archive)) == chart.render({}), "it renders the same")
