"""Three `quipu serve` processes that a test can kill and restart."""

from node import SETTINGS, Fixture, Process, until

NODES = (1, 2, 3)


class Cluster(Fixture):
    """A cluster on free ports, which stay the same when a node restarts.

    `settings` are `section.key=value` for every node. With `secure`, all ports require TLS and a
    login, and the `quipu` commands log in as admin.
    """

    # The nodes that form the cluster.
    members = NODES

    def __init__(self, *settings: str, secure: bool = False):
        # Missing topics are created and groups start without a delay, as with `quipu dev`.
        defaults = ["kafka.create-topics=true", "kafka.group-initial-delay=0s", "cluster.form-after=0s"]
        self.settings = [*SETTINGS, *defaults, *settings]
        self.secure = secure

    def start_nodes(self) -> None:
        self.listeners = {node: self.reserve_listeners() for node in NODES}
        self.brokers = {node: it["kafka"] for node, it in self.listeners.items()}
        servers = ",".join(it["client"] for it in self.listeners.values())
        self.environment["QUIPU_SERVERS"] = f"quipus://{servers}" if self.secure else servers
        if self.secure:
            self.create_certificates()
        for node in self.members:
            self.start_node(node)
        self.wait_healthy()

    def create_certificates(self) -> None:
        self.quipu("cert", "init")
        for node in NODES:
            self.quipu("cert", "node", str(node), "--host=127.0.0.1")
        self.environment |= {
            "KAFKA_CA": f"{self.home}/certs/ca.crt",
            "QUIPU_TLS_CA": f"{self.home}/certs/ca.crt",
            "QUIPU_TLS_CERT": f"{self.home}/certs/user-admin/tls.crt",
            "QUIPU_TLS_KEY": f"{self.home}/certs/user-admin/tls.key",
        }

    def settings_of(self, node: int) -> list[str]:
        return self.settings

    def launcher_of(self, node: int) -> list[str]:
        """The program under which a node runs, if any, with its arguments."""
        return []

    def start_node(self, node: int) -> None:
        """Starts a node, or restarts it with its data. This does not wait for the node."""
        peers = ",".join(f"{peer}@{it['peer']}" for peer, it in self.listeners.items() if peer in self.members)
        settings = [f"node.id={node}", f"node.data-dir=node-{node}", f"cluster.bootstrap={peers}"]
        settings += [f"listeners.{name}={address}" for name, address in self.listeners[node].items()]
        if self.secure:
            files = {"certificate": "tls.crt", "key": "tls.key", "ca": "ca.crt"}
            settings += [f"tls.{key}=certs/node-{node}/{name}" for key, name in files.items()]
            settings += ["auth.client=require"]
        command = ["quipu", "serve", *(f"--set={it}" for it in settings + self.settings_of(node))]
        environment = {name: value for name, value in self.environment.items() if not name.startswith("QUIPU_")}
        self.nodes[node] = Process([*self.launcher_of(node), *command], self.home, environment)

    def kill(self, node: int) -> None:
        """Sends SIGKILL to a node, which must be running."""
        self.nodes[node].assert_running()
        self.nodes[node].kill()

    def stop(self, node: int) -> None:
        """Sends SIGTERM to a node, and waits until it exits successfully."""
        self.nodes[node].stop()

    def wait_healthy(self) -> None:
        """Waits until all three nodes serve clients and none of them reports a problem."""

        def succeeds(*arguments: str) -> bool:
            for process in self.nodes.values():
                process.assert_running()
            checks.append(Process(["quipu", *arguments], self.home, self.environment))
            return checks[-1].child.wait() == 0

        checks: list[Process] = []
        try:
            until("a healthy cluster", lambda: succeeds("node", "health") and succeeds("cluster", "health"))
        except BaseException:
            self.programs += checks[-1:]
            raise

    def create_user(self, user: str, *rules: str) -> None:
        """Creates a user whose only role allows these rules, such as `publish:fees`."""
        self.quipu("role", "set", user, *(f"--allow={it}" for it in rules))
        self.quipu("user", "set", user, f"--role={user}")

    def token(self, user: str, *rules: str) -> str:
        """Creates a user, and returns its password for SASL PLAIN."""
        self.create_user(user, *rules)
        return self.quipu("token", "create", f"--user={user}")[0]

    def token_login(self, user: str, *rules: str) -> dict[str, str]:
        """Creates a user, and returns the variables with which our programs log in by SASL PLAIN."""
        return {"KAFKA_USER": user, "KAFKA_PASSWORD": self.token(user, *rules)}

    def certificate_login(self, user: str, *rules: str) -> dict[str, str]:
        """Creates a user, and returns the variables with which kcat presents its certificate."""
        self.create_user(user, *rules)
        self.quipu("cert", "user", user)
        return {"KAFKA_CERTIFICATE": f"certs/user-{user}/tls.crt", "KAFKA_KEY": f"certs/user-{user}/tls.key"}
