"""Runs programs as a container engine would: on the image's read-only root, as its user, unprivileged."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from runner import DEPLOY
from suite_outcome import CannotRun

USER = 10001
TOOLS = ("unshare", "chroot", "mount", "setpriv")


def need_root(*tools: str) -> None:
    """Reports the check as not run if this machine lacks root or a tool."""
    if os.geteuid() != 0:
        raise CannotRun("it needs root")
    missing = [tool for tool in (*TOOLS, *tools) if not shutil.which(tool)]
    if missing:
        raise CannotRun(f"it needs {', '.join(missing)}")
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True).returncode != 0:
        raise CannotRun("this machine allows no mount namespaces")


@contextmanager
def rootfs(binary: Path):
    """The image's root, made by the script that the Dockerfile runs."""
    if os.geteuid() != 0:
        raise CannotRun("it needs root")
    with tempfile.TemporaryDirectory(prefix="quipu-rootfs-") as directory:
        root = Path(directory) / "root"
        subprocess.run([DEPLOY / "rootfs.sh", binary, root], check=True)
        yield root


@dataclass
class Container:
    """One container and its mounts."""

    root: Path
    #: Host directory or file by path in the container; `True` means writable.
    mounts: dict[str, tuple[Path, bool]] = field(default_factory=dict)

    def command(self, words: list[str]) -> list[str]:
        """The command line that sets up the container and execs the program."""
        script = ['set -e; root=$1; shift', 'mount --make-rprivate /', 'mount --bind "$root" "$root"']
        script.append('mount --bind -o remount,bind,ro,nosuid "$root"')
        script.append('mount --rbind /proc "$root/proc"; mount --rbind /dev "$root/dev"')
        for place, (source, is_writable) in self.mounts.items():
            # A container engine creates the mount points that the image lacks.
            if source.is_dir():
                (self.root / place.lstrip("/")).mkdir(parents=True, exist_ok=True)
            script.append(f'mount --bind "{source}" "$root{place}"')
            if not is_writable:
                script.append(f'mount --bind -o remount,bind,ro "$root{place}"')
        # The container has no shell: the program runs directly and cannot gain privileges.
        script.append(f'exec setpriv --no-new-privs chroot --userspec={USER}:{USER} --groups= "$root" "$@"')
        body = "\n".join(script)
        return ["unshare", "--mount", "sh", "-c", body, "sh", str(self.root), *words]

    def run(self, words: list[str], env: dict[str, str] | None = None, timeout: float = 60) -> subprocess.CompletedProcess:
        """Runs the program to completion."""
        path = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        return subprocess.run(self.command(words), env={**(env or {}), **path}, capture_output=True, text=True, timeout=timeout, stdin=subprocess.DEVNULL)

    def start(self, words: list[str], env: dict[str, str], log: Path) -> subprocess.Popen:
        """Starts it; the process is the program itself."""
        path = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        with open(log, "ab") as output:
            return subprocess.Popen(self.command(words), env={**env, **path}, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def stop(process: subprocess.Popen, grace: float) -> bool:
    """Sends SIGTERM, then SIGKILL after the grace period. Returns whether it exited before SIGKILL."""
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(grace)
        return True
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        return False
