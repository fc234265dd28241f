"""Checks the contents of the release packages, and the life cycle of the deb on a real system."""

import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from functools import cache
from pathlib import Path

from node import free_ports
from product import HIDDEN
from runner import DEPLOY, ROOT, Context, ensure
from scratch_system import System, system
from suite_outcome import CannotRun

#: Two versions; dpkg orders the second after the first.
OLD, NEW = "0.0.1~test1", "0.0.1~test2"
SCRATCH = tempfile.TemporaryDirectory(prefix="quipu-packages-")
SHELLS = {
    "bash": "usr/share/bash-completion/completions/quipu",
    "zsh": "usr/share/zsh/vendor-completions/_quipu",
    "fish": "usr/share/fish/vendor_completions.d/quipu.fish",
}
#: Commands after which a node could not start, and the reason that an upgrade gives for not restarting it.
UNUSABLE = [
    ("echo 'nonsense = 1' >> /etc/quipu/quipu.toml", "cannot read the settings"),
    ("echo 'nonsense = 1' >> /etc/quipu/quipu.toml && echo AWS_REGION=x > /etc/default/quipu", "cannot read the settings"),
    ("printf QUIPU_STORAGE__RETENTION_INTERVAL=never > /etc/default/quipu", "cannot read the settings"),
    ("chown root /etc/quipu/tls/tls.key", "cannot use its TLS files"),
    ("echo QUIPU_TLS__KEY=/etc/quipu/tls/none.key > /etc/default/quipu", "cannot use its TLS files"),
]
#: A valid /etc/default/quipu, which a shell could not read.
VARIABLES = """\
# QUIPU_STORAGE__RETENTION_INTERVAL=never
QUIPU_STORAGE__RETENTION_INTERVAL="20s"
  QUIPU_CLUSTER__FORM_AFTER = '1s'
QUIPU_STORAGE__CHECKPOINT_INTERVAL=3\\
0s
AWS_SECRET_ACCESS_KEY=a (b=
"""


@cache
def key(name: str) -> Path:
    """A new SSH key."""
    path = Path(SCRATCH.name) / name
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path


@cache
def artifacts(binary: Path, version: str, name: str) -> Path:
    """Builds the release packages from the existing binary."""
    if not all(map(shutil.which, ("cargo", "dpkg-deb", "ssh-keygen"))):
        raise CannotRun("it needs cargo, dpkg-deb and ssh-keygen")
    out = Path(SCRATCH.name) / name
    words = ["cargo", "xtask", "release", "--test", "--binary", binary, "--version", version, "--out", out]
    made = subprocess.run([*words, "--key", key("release")], cwd=ROOT, capture_output=True, text=True)
    ensure(made.returncode == 0, made.stderr)
    return out


def deb_of(directory: Path) -> Path:
    """The package for Debian among the artifacts."""
    (found,) = directory.glob("*.deb")
    return found


def contents(deb: Path) -> dict[str, str]:
    """Mode and owner of each file, by path."""
    listed = subprocess.run(["dpkg-deb", "--contents", deb], capture_output=True, text=True, check=True)
    rows = [line.split(None, 5) for line in listed.stdout.splitlines()]
    return {row[5].split(" -> ")[0].removeprefix("./"): f"{row[0]} {row[1]}" for row in rows}


def pages_of(context: Context, *words: str) -> list[str]:
    """Names of the man pages of a command and its subcommands."""
    found = ["-".join(("quipu", *words))]
    for below in sorted(context.product.verb(*words).subcommands - {HIDDEN}):
        found += pages_of(context, *words, below)
    return found


def check_artifacts(context: Context) -> None:
    """a release has a tarball, a deb, the SDK's packages, a bill of materials and matching checksums, and is reproducible"""
    first = artifacts(context.product.binary, OLD, "old")
    names = {it.name for it in first.iterdir()}
    crates = {name.rsplit("-", 1)[0] for name in names if name.endswith(".crate")}
    ensure({f"quipu-{it.name}" for it in (ROOT / "crates/sdk").iterdir()} <= crates, f"{names}")
    ensure(len(names) == 7 + len(crates) and any(name.endswith(".whl") for name in names), f"{names}")
    summed = subprocess.run(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=first, capture_output=True, text=True)
    ensure(summed.returncode == 0 and summed.stdout.count(": OK") == len(names) - 2, summed.stdout + summed.stderr)
    again = artifacts(context.product.binary, OLD, "again")
    ensure((first / "SHA256SUMS").read_text() == (again / "SHA256SUMS").read_text(), "packed again it has other bytes")
    (packed,) = first.glob("*.tar.gz")
    with tarfile.open(packed) as tar:
        inside = {it.name.split("/", 1)[1]: it for it in tar.getmembers() if "/" in it.name}
    for name in ("bin/quipu", "README.md", "CHANGELOG.md", "LICENSE", "etc/quipu.toml", "share/man/man1/quipu.1"):
        ensure(name in inside, f"the tarball has no {name}")
    ensure({(it.uid, it.gid) for it in inside.values()} == {(0, 0)}, "the tarball has other owners than root")


def check_signature(context: Context) -> None:
    """the signature holds only for these checksums and this key, and they list the packaged binary's digest"""
    made = artifacts(context.product.binary, OLD, "old")
    sums = (made / "SHA256SUMS").read_text()

    def verifies(text: str, signer: str) -> bool:
        signers = Path(SCRATCH.name) / "allowed_signers"
        signers.write_text("releases " + key(signer).with_suffix(".pub").read_text())
        words = ["ssh-keygen", "-Y", "verify", "-f", signers, "-I", "releases", "-n", "quipu-release"]
        words += ["-s", made / "SHA256SUMS.sig"]
        return subprocess.run(words, input=text, capture_output=True, text=True).returncode == 0

    ensure(verifies(sums, "release"), "the signature is not valid")
    ensure(not verifies(sums + "\n", "release"), "the signature is valid for other checksums")
    ensure(not verifies(sums, "stranger"), "the signature is valid for another key")
    unpacked = Path(SCRATCH.name) / "unpacked"
    subprocess.run(["dpkg-deb", "--extract", deb_of(made), unpacked], check=True)
    said = subprocess.run([unpacked / "usr/bin/quipu", "--version", "-o", "json"], capture_output=True, check=True)
    digest = json.loads(said.stdout)["build_digest"]
    ensure(re.search(rf"^{digest}  quipu-.*-linux$", sums, re.MULTILINE) is not None, f"{digest} is not in {sums}")


def check_refuses_mistakes(context: Context) -> None:
    """a file that is not a key, and an output directory with other files, are refused before anything is deleted"""
    if not shutil.which("cargo"):
        raise CannotRun("it needs cargo")
    notes = Path(SCRATCH.name) / "home/notes"
    notes.parent.mkdir()
    notes.write_text("not a key")
    words = ["cargo", "xtask", "release", "--test", "--binary", context.product.binary, "--out", notes.parent]
    for more, expected in ((["--key", notes], "is not an SSH key"), ([], "not part of a release")):
        made = subprocess.run([*words, *more], cwd=ROOT, capture_output=True, text=True)
        ensure(made.returncode != 0 and expected in made.stderr and notes.exists(), made.stderr)


def check_refuses_failpoints(context: Context) -> None:
    """a binary with failpoints is packaged only for tests"""
    said = context.product.run("--version").stdout
    if "failpoints" not in said:
        raise CannotRun("it needs a binary with failpoints")
    if not shutil.which("cargo"):
        raise CannotRun("it needs cargo")
    words = ["cargo", "xtask", "release", "--binary", context.product.binary, "--out", Path(SCRATCH.name) / "bent"]
    made = subprocess.run(words, cwd=ROOT, capture_output=True, text=True)
    ensure(made.returncode != 0 and "not a release build" in made.stderr, made.stderr)


def check_contents(context: Context) -> None:
    """the deb has its files in Debian's standard locations, owned by root, with a man page for every command"""
    deb = deb_of(artifacts(context.product.binary, OLD, "old"))
    inside = contents(deb)
    wanted = ["usr/bin/quipu", "etc/quipu/quipu.toml", "lib/systemd/system/quipu.service", "usr/lib/sysusers.d/quipu.conf"]
    wanted += [f"usr/share/doc/quipu/{it}" for it in ("copyright", "changelog.gz", "changelog.Debian.gz", "sbom.cdx.json", "examples/quipu.toml")]
    wanted += SHELLS.values()
    wanted += [f"usr/share/man/man1/{page}.1.gz" for page in pages_of(context)]
    files = {path for path, rights in inside.items() if rights.startswith("-")}
    ensure(files == set(wanted), f"not there: {set(wanted) - files}; nobody asked for {files - set(wanted)}")
    for path, rights in inside.items():
        expected = "drwxr-xr-x" if rights.startswith("d") else "-rwxr-xr-x" if path == "usr/bin/quipu" else "-rw-r--r--"
        ensure(rights == f"{expected} root/root", f"{path}: {rights}")
    for file, known in (("usr/lib/sysusers.d/quipu.conf", "systemd/quipu.sysusers"), ("lib/systemd/system/quipu.service", "systemd/quipu.service")):
        with tempfile.TemporaryDirectory() as root:
            subprocess.run(["dpkg-deb", "--extract", deb, root], check=True)
            ensure((Path(root) / file).read_text() == (DEPLOY / known).read_text(), f"{file} is not deploy/{known}")
            bash = subprocess.run(["bash", "-n", Path(root) / SHELLS["bash"]], capture_output=True, text=True)
            ensure(bash.returncode == 0, bash.stderr)
            size = os.path.getsize(Path(root) / "usr/bin/quipu")
            ensure(size < os.path.getsize(context.product.binary), "the binary is not stripped")


def check_settings(context: Context) -> None:
    """the settings in the deb start nothing until the node has an address"""
    file = str(DEPLOY / "deb/quipu.toml")
    known, why = context.product.settings({}, ["--config", file])
    ensure(known is None and "listeners.peer-advertise" in why, f"{known} {why}")
    known, why = context.product.settings({"QUIPU_LISTENERS__PEER_ADVERTISE": "quipu-1:9292"}, ["--config", file])
    ensure(known is not None, why)
    ensure(known["node.data-dir"] == "/var/lib/quipu", f"{known}")
    # The commented-out settings must be valid too.
    text = re.sub(r"^# (?=[a-z-]+ = )", "", (DEPLOY / "deb/quipu.toml").read_text(), flags=re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory:
        whole = Path(directory) / "quipu.toml"
        whole.write_text(text)
        known, why = context.product.settings({}, ["--config", str(whole)])
    ensure(known is not None and known["listeners.peer-advertise"] in known["cluster.bootstrap"], f"{known} {why}")


def check_bill(context: Context) -> None:
    """the bill of materials matches the lock file: RocksDB and openraft, but no test dependencies"""
    directory = artifacts(context.product.binary, OLD, "old")
    (file,) = directory.glob("*.cdx.json")
    bill = json.loads(file.read_text())
    ensure(bill["bomFormat"] == "CycloneDX" and bill["metadata"]["component"]["version"] == OLD, f"{bill['metadata']}")
    lock = (ROOT / "Cargo.lock").read_text()
    pinned = set(re.findall(r'^checksum = "([^"]+)"', lock, re.MULTILINE))
    known = {it["name"]: it for it in bill["components"]}
    for name in ("librocksdb-sys", "openraft", "opentelemetry", "tokio", "quipu-journal"):
        ensure(name in known, f"it lacks {name}")
    for name in ("proptest", "quipu-testkit", "quipu-sim", "bindgen", "serde_derive"):
        ensure(name not in known, f"{name} is not linked")
    for name, it in known.items():
        ensure(name.startswith("quipu-") or it.get("licenses"), f"{name} has no licence")
        sums = [hash["content"] for hash in it.get("hashes", [])]
        ensure(name.startswith("quipu-") or sums and sums[0] in pinned, f"{name} has no checksum")
    references = {it["bom-ref"] for it in bill["components"]} | {bill["metadata"]["component"]["bom-ref"]}
    for row in bill["dependencies"]:
        ensure({row["ref"], *row["dependsOn"]} <= references, f"{row} names what is not there")


def check_lintian(context: Context) -> None:
    """lintian finds nothing in the deb"""
    if not shutil.which("lintian"):
        raise CannotRun("it needs lintian")
    deb = deb_of(artifacts(context.product.binary, OLD, "old"))
    # A test package is not compressed, and this package has never been uploaded to Debian.
    known = ("uses-no-compression-for-control-tarball", "uses-no-compression-for-data-tarball", "initial-upload-closes-no-bugs")
    words = ["lintian", "--allow-root", "--fail-on", "error,warning", "--suppress-tags", ",".join(known), deb]
    found = subprocess.run(words, capture_output=True, text=True)
    ensure(found.returncode == 0, found.stdout + found.stderr)


def settings_of(client: int, peer: int, metrics: int) -> str:
    """The package's settings, filled in as an operator would."""
    text = (DEPLOY / "deb/quipu.toml").read_text()
    text = re.sub(r"^# (?=(certificate|key|ca|peer-names) = )|^bootstrap = .*", "", text, flags=re.MULTILINE)
    places = f'client = "127.0.0.1:{client}"\npeer = "127.0.0.1:{peer}"\nmetrics = "127.0.0.1:{metrics}"\n'
    return text.replace("[listeners]\n", f"[listeners]\n{places}")


def install(copy: System, directory: Path) -> str:
    """Installs the package of these artifacts."""
    # Ignore other missing dependencies; the required libraries are installed.
    return copy.good(f"dpkg --install --force-confdef --force-confold /mnt/{directory.name}/{deb_of(directory).name}")


def quipus_files(copy: System) -> set[str]:
    """Files that are owned by the user quipu or have that name."""
    places = "/etc /usr /lib /var/lib/quipu /home /opt"
    find = f"find {places} -xdev \\( -user quipu -o -path '*quipu*' \\) 2>/dev/null | grep -v '^/var/lib/dpkg/' || true"
    return set(copy.good(find).splitlines())


def check_purge_spares_another_installation(context: Context) -> None:
    """purging a removed package keeps the data of a node that was since installed from the tarball"""
    for other in ("usr/bin/quipu", "etc/systemd/system/quipu.service", None):
        with tempfile.TemporaryDirectory() as root:
            data = Path(root, "var/lib/quipu/LOCK")
            for path in [data, *([Path(root, other)] if other else [])]:
                path.parent.mkdir(parents=True)
                path.touch()
            purge = ["env", f"DPKG_ROOT={root}", "sh", DEPLOY / "deb/postrm", "purge"]
            subprocess.run(purge, check=True, capture_output=True)
            ensure(data.exists() == bool(other), f"with {other}, the data is {'kept' if data.exists() else 'deleted'}")


def check_life(context: Context) -> None:
    """the deb on a real system: installing starts nothing; the unit serves; upgrading keeps data and restarts; removing keeps data; purging deletes it"""
    old, new = artifacts(context.product.binary, OLD, "old"), artifacts(context.product.binary, NEW, "new")
    client, peer, metrics = free_ports(3)
    asked = "cat /run/quipu-test/asked 2>/dev/null; : > /run/quipu-test/asked"
    with system(Path(SCRATCH.name)) as copy:
        copy.write("/usr/bin/systemctl", (DEPLOY / "tests/systemctl.py").read_text(), "755")
        copy.good("rm -f /usr/sbin/policy-rc.d && mkdir -p /run/quipu-test")
        copy.run("dpkg --purge quipu")
        known = quipus_files(copy)

        said = install(copy, old)
        ensure("quipu: not started" in said, said)
        ensure("start" not in copy.good(asked), "installing starts the service")
        ensure(copy.good("stat -c '%U %a' /var/lib/quipu") == "quipu 750", "its directory is not its own")
        ensure(copy.good("dpkg --verify quipu") == "", "files differ from what the package says")
        code, said = copy.run("systemctl start quipu.service")
        ended = said or copy.good("cat /run/quipu-test/ended")
        ensure(code != 0 and ended == "2", f"it starts without an address, or fails otherwise: {ended}\n" + copy.good("cat /run/quipu-test/log"))
        ensure(copy.good("ls /var/lib/quipu") == "", "refused, it has left something behind")

        copy.write("/etc/quipu/quipu.toml", settings_of(client, peer, metrics))
        ensure(copy.good("stat -c '%U %G %a' /etc/quipu/tls") == "root quipu 750", "the directory for certificates")
        (installs,) = re.findall(r"^# +(install .*)$", settings_of(client, peer, metrics), re.MULTILINE)
        copy.good(f"cd /tmp && quipu cert init && quipu cert node --shared && {installs}")
        admin = "/tmp/certs/user-admin"
        servers = f"QUIPU_SERVERS=127.0.0.1:{client} HOME=/tmp QUIPU_TLS_CA={admin}/ca.crt QUIPU_TLS_CERT={admin}/tls.crt QUIPU_TLS_KEY={admin}/tls.key"
        copy.good("systemctl start quipu.service || { cat /run/quipu-test/log; false; }")
        ensure(copy.good("ps -o user= -p $(cat /run/quipu-test/pid)") == "quipu", "it runs as another user")
        ensure(copy.good(f"{servers} quipu pub fees one --create") == "published fees/0@0", "not published")
        ensure(copy.good(f"{servers} quipu sub fees --from start -n 1 -o raw") == "one", "not read")
        ensure(copy.good("find /var/lib/quipu -ignore_readdir_race -mindepth 1 ! -user quipu | head -1") == "", "foreign files")
        before = copy.good("cat /run/quipu-test/pid")

        for damage, reason in UNUSABLE:
            copy.good(f"cp -a /etc/quipu /tmp/good && {damage}")
            said = install(copy, new)
            ensure(reason in said and copy.good("cat /run/quipu-test/pid") == before, f"it is restarted after `{damage}`: {said}")
            copy.good("cp -a /tmp/good/. /etc/quipu && rm -rf /tmp/good /etc/default/quipu")
        copy.write("/etc/default/quipu", VARIABLES, "600")
        install(copy, old)
        before = copy.good("cat /run/quipu-test/pid")

        copy.good(asked)
        install(copy, new)
        ensure(copy.good("dpkg-query -W -f '${Version}' quipu") == f"{NEW}-1", "the version is another")
        heard = copy.good(asked)
        ensure("try-restart quipu.service" in heard and "stop quipu.service" not in heard.split("try-restart")[0], f"asked of systemd: {heard}")
        ensure(copy.good("cat /run/quipu-test/pid") != before, "it still runs as it did")
        ensure(copy.good(f"{servers} quipu sub fees --from start -n 1 -o raw") == "one", "the event is gone")
        ensure(copy.good(f"{servers} quipu pub fees two") == "published fees/0@1", "not published")
        ensure(f'peer = "127.0.0.1:{peer}"' in copy.good("cat /etc/quipu/quipu.toml").splitlines(), "the settings were replaced")

        copy.good("dpkg --remove quipu")
        ensure("stop quipu.service" in copy.good(asked), "removing leaves it running")
        ensure(copy.run("systemctl is-active quipu.service")[0] != 0, "it runs")
        code, _ = copy.run("test -e /usr/bin/quipu")
        ensure(code != 0, "the program is still there")
        copy.good("test -e /etc/quipu/quipu.toml && test -e /etc/quipu/tls/tls.key && test -d /var/lib/quipu/journal")
        install(copy, new)
        ensure("start" not in copy.good(asked).split(), "what was stopped by hand is started")
        copy.good("systemctl start quipu.service")
        ensure(copy.good(f"{servers} quipu sub fees --from start -n 2 -o raw") == "one\ntwo", "events are gone")

        copy.good("dpkg --purge quipu")
        ensure(copy.run("systemctl is-active quipu.service")[0] != 0, "it runs")
        left = quipus_files(copy) - known
        ensure(not left, f"left behind: {left}")
