"""Installs clients and tools into ~/.cache/quipu, from the registries that the machine is set up for."""

import fcntl
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Callable

from suite_outcome import CannotRun

CACHE = Path.home() / ".cache/quipu/kafka"
# The tested versions of kafka-clients.
JAVA_3 = "3.9.2"
JAVA_4 = "4.4.0"
# A JVM that runs for seconds starts faster without the optimizing compiler and parallel collection.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def require(*command: object, **options) -> str:
    """Runs a command that finds or downloads a tool, and returns its output."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, **options)
    except OSError as error:
        raise CannotRun(f"{command[0]} is not installed") from error
    if done.returncode != 0:
        output = (done.stdout[-1000:] + done.stderr[-1000:]).strip()
        last_line = output.rpartition("\n")[2]
        raise CannotRun(f"`{shlex.join(map(str, command)):.100}` failed: {last_line:.200}\n{output}")
    return done.stdout


def debian(*packages: str) -> None:
    """Installs Debian's packages, which only root can do."""
    if os.geteuid() != 0:
        raise CannotRun(f"a package is missing; run `apt-get install {' '.join(packages)}` as root")
    print(f"installing {', '.join(packages)} (once)", flush=True)
    # Another suite may be installing its packages at the same time.
    apt = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=300"]
    require(*apt, "update", "-qq")
    require(*apt, "install", "-y", "-qq", "--no-install-recommends", *packages)
    # The packages start servers of the same names, which the tests do not use.
    if shutil.which("service"):
        for package in packages:
            subprocess.run(["service", package, "stop"], capture_output=True, check=False)


def cached(name: str, sources: list[Path], install: Callable[[Path], None]) -> Path:
    """Returns a directory that `install` has filled. It runs again only if the sources change."""
    digest = hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()
    directory = CACHE / f"{name}-{digest[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "complete").exists():
            print(f"installing into {directory} (once)", flush=True)
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            install(directory)
            (directory / "complete").touch()
    return directory


def packages(requirements: Path) -> Path:
    """The directory with the required Python packages."""

    def install(directory: Path) -> None:
        require(sys.executable, "-m", "pip", "install", "--no-deps", "--target", directory, "-r", requirements)

    return cached(f"python{sys.version_info.major}.{sys.version_info.minor}", [requirements], install)


def python(requirements: Path) -> list:
    """The command that starts Python with the required packages."""
    return ["env", f"PYTHONPATH={packages(requirements)}", sys.executable]


def activate(requirements: Path) -> None:
    """Lets this program import the required packages."""
    sys.path.insert(1, str(packages(requirements)))


def node(manifest: Path) -> list:
    """The command that starts Node.js with the dependencies of a package.json."""

    def install(directory: Path) -> None:
        shutil.copy(manifest, directory)
        require("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", cwd=directory)

    return ["env", f"NODE_PATH={cached('node', [manifest], install)}/node_modules", "node"]


def go(project: Path) -> Path:
    """The executable of a Go module."""

    def build(directory: Path) -> None:
        require("go", "mod", "download", cwd=project)
        subprocess.run(["go", "build", "-buildvcs=false", "-o", directory / "main"], cwd=project, check=True)

    return cached("go", sorted(project.iterdir()), build) / "main"


def jars(pom: Path, version: str) -> str:
    """The class path with the dependencies of a pom.xml, for a version of Kafka."""

    def resolve(directory: Path) -> None:
        options = ["-q", "-B", "-f", pom, f"-Dmaven.repo.local={CACHE}/maven", f"-Dkafka.version={version}"]
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
        environment = {**os.environ, "MAVEN_OPTS": " ".join([*JVM, os.environ.get("MAVEN_OPTS", "")])}
        require("mvn", *options, goal, f"-Dmdep.outputFile={directory}/path", env=environment)

    return (cached(f"jars-{version}", [pom], resolve) / "path").read_text()


def java(project: Path, version: str = JAVA_4) -> list:
    """The command that starts Java with a version of kafka-clients and the project's classes."""
    pom, sources = project / "pom.xml", sorted(project.glob("*.java"))
    libraries = jars(pom, version)

    def build(directory: Path) -> None:
        require("javac", "-version")
        flags = [f"-J{flag}" for flag in JVM]
        subprocess.run(["javac", *flags, "--release", "25", "-cp", libraries, "-d", directory, *sources], check=True)

    classes = cached(f"classes-{version}", [pom, *sources], build)
    return ["java", *JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{classes}:{libraries}"]
