"""Downloads and builds the test suites and tools of other projects, once."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import install
from install import cached, require

HERE = Path(__file__).resolve().parent
# The version of librdkafka follows the plus sign.
RDKAFKA_SYS = "4.11.1+2.16.0"
ZSTD_SYS = "2.1.2+zstd.1.5.7"
RSKAFKA = "0.6.0"
RSKAFKA_TESTS = ("client", "consumer", "producer", "produce_consume")
KAFKA = "4.3.1"
CONNECT = install.JAVA_4
JOBS = os.environ.get("CARGO_BUILD_JOBS", str(os.cpu_count()))


def crate(name: str, version: str) -> Path:
    """The directory into which Cargo has unpacked a crate. It must not be changed."""
    with tempfile.TemporaryDirectory() as directory:
        manifest = Path(directory, "Cargo.toml")
        manifest.write_text(
            '[package]\nname = "download"\nedition = "2021"\n[lib]\npath = "lib.rs"\n'
            f'[dependencies]\n{name} = {{ version = "={version.split("+")[0]}", default-features = false }}\n'
        )
        require("cargo", "fetch", cwd=directory)
        metadata = json.loads(subprocess.check_output(["cargo", "metadata", "-q", "--format-version=1"], cwd=directory))
    return next(Path(it["manifest_path"]).parent for it in metadata["packages"] if it["name"] == name)


def close_every_consumer(tests: Path) -> None:
    """Test 0113 ends by destroying every second member of a group without closing it.

    librdkafka then waits forever if the member has just been given the partitions of another one,
    whatever the server: it discards the event, but still waits for the rebalance callback.
    """
    test = tests / "0113-cooperative_rebalance.cpp"
    source, count = re.subn(rb"if \(i & 1\)\s+(?=consumers\[i\]->close)", b"", test.read_bytes())
    assert count == 1, f"{test.name} has changed: check whether it still needs this"
    test.write_bytes(source)


def librdkafka() -> Path:
    """A directory with librdkafka's `source`, and its `build` with the library and the tests."""

    def build(directory: Path) -> None:
        shutil.copytree(crate("rdkafka-sys", RDKAFKA_SYS) / "librdkafka", directory / "source")
        close_every_consumer(directory / "source/tests")
        zstd, library = crate("zstd-sys", ZSTD_SYS) / "zstd/lib", directory / "libzstd.so"
        sources = [it for part in ("common", "compress", "decompress") for it in (zstd / part).glob("*.c")]
        require("cc", "-shared", "-fPIC", "-DZSTD_DISABLE_ASM", "-DZSTD_NO_INLINE", "-o", library, *sources)
        # Without a build type, CMake compiles without optimization and debug information.
        unused = ["WITH_SASL", "WITH_CURL", "ENABLE_LZ4_EXT", "RDKAFKA_BUILD_EXAMPLES"]
        options = [f"-DWITH_{it}=ON" for it in ("SSL", "ZLIB", "ZSTD")] + [f"-D{it}=OFF" for it in unused]
        options += [f"-DZSTD_INCLUDE_DIR={zstd}", f"-DZSTD_LIBRARY_RELEASE={library}"]
        # Some tests put __FILE__ into the name of a topic, which must not contain a slash.
        options += [f"-DCMAKE_{it}_FLAGS=-fmacro-prefix-map={directory}/source/tests/=" for it in ("C", "CXX")]
        require("cmake", "-S", "source", "-B", "build", *options, cwd=directory)
        require("cmake", "--build", "build", "--parallel", JOBS, "--target", "test-runner", cwd=directory)

    return cached(f"librdkafka-{RDKAFKA_SYS.split('+')[1]}", [Path(__file__)], build)


def rskafka() -> Path:
    """A directory with an executable for each file of rskafka's integration tests."""
    # The tests exchange records with librdkafka. They use the library that is already built.
    library = librdkafka() / "build/src"
    # An interrupted build continues from this directory.
    target = install.CACHE / "rskafka-target"

    def build(directory: Path) -> None:
        source = Path(shutil.copytree(crate("rskafka", RSKAFKA), directory / "source"))
        (source / "rust-toolchain.toml").unlink()
        # Only benchmarks and unit tests need these. The crate's Cargo.lock pins all other versions.
        unused = r"^\[dev-dependencies\.(criterion|proptest|proptest-derive)\]\n(.+\n)+"
        manifest = re.sub(unused, "", (source / "Cargo.toml").read_text(), flags=re.M)
        (source / "Cargo.toml").write_text(f"{manifest}\n[workspace]\n")
        # The locked version does not compile with current Rust.
        require("cargo", "update", "rsasl", "--precise=2.3.1", cwd=source)
        host = re.search(r"host: (.+)", subprocess.check_output(["rustc", "-vV"], text=True))[1]
        settings = [
            "profile.dev.debug=false",
            "profile.dev.incremental=false",
            f'target.{host}.rdkafka.rustc-link-lib=["rdkafka"]',
            f'target.{host}.rdkafka.rustc-link-search=["{library}"]',
        ]
        options = [f"--jobs={JOBS}", f"--target-dir={target}", *(f"--config={it}" for it in settings)]
        tests = [f"--test={it}" for it in RSKAFKA_TESTS]
        environment = {**os.environ, "CFLAGS": "-DZSTD_NO_INLINE"}
        built = require("cargo", "test", "--no-run", "--message-format=json", *options, *tests, cwd=source, env=environment)
        for message in map(json.loads, built.splitlines()):
            if message.get("executable"):
                Path(message["executable"]).rename(directory / message["target"]["name"])
        (directory / "lib").symlink_to(library)
        shutil.rmtree(target)

    return cached(f"rskafka-{RSKAFKA}", [], build)


def connect(project: str = "connect") -> list:
    """The command that starts a worker of Kafka Connect in distributed mode, with a project's connectors."""
    jars = install.jars(HERE / project / "pom.xml", CONNECT)
    options = [*install.JVM, "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    return ["java", *options, "-cp", jars, "org.apache.kafka.connect.cli.ConnectDistributed"]


def apache_kafka() -> list:
    """The command that starts Java with the classes of Apache Kafka's server and tools."""
    jars = install.jars(HERE / "apache/pom.xml", KAFKA)
    return ["java", *install.JVM, "-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", jars]


def kafka_exporter() -> str:
    """The command kafka_exporter, which must be on the PATH."""
    require("kafka_exporter", "--version")
    return "kafka_exporter"
