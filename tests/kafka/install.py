"""Installs the clients into ~/.cache/quipu/kafka, from the registries that the machine is set up for."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Callable

CACHE = Path.home() / ".cache/quipu/kafka"
# A JVM that runs for seconds starts faster without the optimizing compiler and parallel collection.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


class NotInstalled(Exception):
    """A tool is missing, or a package cannot be downloaded."""


def require(*command: object, **options) -> None:
    """Runs a command that finds or downloads a tool."""
    try:
        subprocess.run(command, check=True, capture_output=True, text=True, **options)
    except OSError as error:
        raise NotInstalled(error) from error
    except subprocess.CalledProcessError as error:
        raise NotInstalled(f"{error}\n{error.stdout[-1000:]}{error.stderr[-1000:]}") from error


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


def python(requirements: Path) -> list:
    """The command that starts Python with the required packages."""

    def install(directory: Path) -> None:
        require(sys.executable, "-m", "pip", "install", "--no-deps", "--target", directory, "-r", requirements)

    directory = cached(f"python{sys.version_info.major}.{sys.version_info.minor}", [requirements], install)
    return ["env", f"PYTHONPATH={directory}", sys.executable]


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
        goal = "org.apache.maven.plugins:maven-dependency-plugin:2.8:build-classpath"
        environment = {**os.environ, "MAVEN_OPTS": " ".join([*JVM, os.environ.get("MAVEN_OPTS", "")])}
        require("mvn", *options, goal, f"-Dmdep.outputFile={directory}/path", env=environment)

    return (cached(f"jars-{version}", [pom], resolve) / "path").read_text()


def java(project: Path, version: str) -> list:
    """The command that starts Java with a version of kafka-clients and the project's classes."""
    pom, sources = project / "pom.xml", sorted(project.glob("*.java"))
    libraries = jars(pom, version)

    def build(directory: Path) -> None:
        flags = [f"-J{flag}" for flag in JVM]
        subprocess.run(["javac", *flags, "-encoding", "UTF-8", "-cp", libraries, "-d", directory, *sources], check=True)

    classes = cached(f"classes-{version}", [pom, *sources], build)
    return ["java", *JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{classes}:{libraries}"]
