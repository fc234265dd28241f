#!/bin/bash
# A Kubernetes of one machine, in its own network, mount, pid, ipc, uts and cgroup namespaces.
# It is for tests only: all components share one token, and the kubelet accepts anonymous requests.
#
#     cluster.sh probe | install | up | down | is-up | run COMMAND…
set -eu
SELF=$(readlink -f "$0")
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/kubernetes
P=$CACHE/packages S=$CACHE/state
CGROUP=quipu-kubernetes
export PATH=$S/bin:$P/first/bin:$P/second/bin:$P/debian/usr/bin:$P/debian/usr/sbin:$PATH
export KUBECONFIG=$S/kubeconfig KUBECACHEDIR=$S/kubectl HELM_CACHE_HOME=$S/helm HELM_CONFIG_HOME=$S/helm HELM_DATA_HOME=$S/helm

# Two versions of Helm need two prefixes.
FIRST=(kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd)
SECOND=(coredns kubernetes-helm=3)
DEBIAN=(containerd runc containernetworking-plugins iptables libip4tc2 libip6tc2 libxtables12 busybox-static)
PACKAGES="${FIRST[*]} ${SECOND[*]} ${DEBIAN[*]}"

fail() { echo "$*" >&2; exit 1; }
start() { "$@" >"$S/log/$1.log" 2>&1 & }
hierarchies() { grep -v '^0::' /proc/self/cgroup; }
is_installed() { grep -qsxF "$PACKAGES" "$P/installed"; }
is_up() { [ -e "$S/pid" ] && grep -qs "/$CGROUP" "/proc/$(cat "$S/pid")/cgroup"; }
init_pid() { pgrep --parent "$(cat "$S/pid")"; }

retry() {
    local deadline=$((SECONDS + 300))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "timed out: $*"
        sleep 1
    done
}

# Prints what this machine lacks.
probe() {
    local tools=(unshare nsenter ip pgrep openssl strip)
    is_installed || tools+=(micromamba apt-get dpkg)
    for tool in "${tools[@]}"; do command -v "$tool" >/dev/null || echo "the program $tool"; done
    [ "$(uname -sm)" = "Linux x86_64" ] || echo "Linux on x86-64"
    [ -d /sys/fs/cgroup/memory ] || echo "cgroups v1"
    [ -d /proc/sys/net/bridge ] || echo "the kernel module br_netfilter"
    grep -qs overlay /proc/filesystems || echo "the kernel module overlay"
    unshare --net --mount --cgroup true 2>/dev/null || echo "root (in a container: --privileged)"
}

# Debian's packages are only unpacked, so that they install no service.
install_packages() {
    echo "installing Kubernetes into $P (once, 1 GB)"
    rm -rf "$P"; mkdir -p "$P"/debs/lists/partial; cd "$P/debs"
    micromamba create --quiet --yes --prefix "$P/first" --channel conda-forge "${FIRST[@]}"
    micromamba create --quiet --yes --prefix "$P/second" --channel conda-forge "${SECOND[@]}"
    local apt=(apt-get -qq -o Acquire::Retries=10 -o APT::Sandbox::User=root -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD")
    "${apt[@]}" update
    "${apt[@]}" download "${DEBIAN[@]}"
    for deb in *.deb; do dpkg --extract "$deb" ../debian; done
    rm -r "$P/debs"
    echo "$PACKAGES" >"$P/installed"
}

# Enters a child of the caller's cgroup in every hierarchy. The kubelet sees only that subtree.
enter_cgroups() {
    while IFS=: read -r _ name path; do
        local dir=/sys/fs/cgroup/${name#name=}${path%/}/$CGROUP
        echo "$dir" >>"$S/cgroups"; mkdir -p "$dir"
        if [ "$name" = cpuset ]; then cp "$dir"/../cpuset.{cpus,mems} "$dir"; fi
        # The weight of four processes. By default, the whole cluster would count as one.
        if [ -e "$dir/cpu.shares" ]; then echo 4096 >"$dir/cpu.shares"; fi
        echo $BASHPID >"$dir/cgroup.procs"
    done <<<"$(hierarchies)"
}

up() {
    down
    mkdir -p "$S"/{log,bin,varlib,varlog,cni,pki,sysctl}
    (
        echo $BASHPID >"$S/pid"
        enter_cgroups
        exec setsid unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child --mount-proc "$SELF" init
    ) </dev/null >"$S/log/init.log" 2>&1 &
    until [ -e "$S/ready" ]; do
        kill -0 $! 2>/dev/null || fail "Kubernetes did not start: $(tail "$S"/log/*)"
        sleep 0.5
    done
}

# When the first process of the namespace exits, the kernel kills the others and releases all mounts.
down() {
    if is_up; then kill -KILL "$(init_pid || cat "$S/pid")"; fi
    if [ -e "$S/cgroups" ]; then
        while read -r dir; do
            [ ! -d "$dir" ] || retry find "$dir" -depth -type d -exec rmdir {} +
        done <"$S/cgroups"
    fi
    rm -rf --one-file-system "$S"
}

isolate() {
    hostname node1
    mount -t sysfs -o ro sysfs /sys 2>/dev/null || { umount -l /sys; mount -t sysfs -o ro sysfs /sys; }
    mount -t tmpfs tmpfs /sys/fs/cgroup
    hierarchies | while IFS=: read -r _ name _; do
        mkdir "/sys/fs/cgroup/${name#name=}"
        mount -t cgroup -o "${name/#name=/none,name=}" cgroup "/sys/fs/cgroup/${name#name=}"
    done
    # Host-wide settings are read-only; the six that the kubelet writes are private files.
    for d in /proc/sys/*; do [ "$d" = /proc/sys/net ] || mount --bind -o ro "$d" "$d"; done
    for s in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        f=$S/sysctl/$(basename "${s%=*}"); echo "${s#*=}" >"$f"; mount --bind "$f" "/proc/sys/${s%=*}"
    done
    mount -t tmpfs tmpfs /run; mount --bind "$S/varlib" /var/lib; mount --bind "$S/varlog" /var/log
    printf 'nameserver 10.200.0.1\n' >"$S/resolv.conf"; mount --bind "$S/resolv.conf" /etc/resolv.conf
    printf '127.0.0.1 localhost\n10.200.0.1 node1\n' >"$S/hosts"; mount --bind "$S/hosts" /etc/hosts
    mount --make-rshared /
    # The node's address. The namespace has no link to the outside.
    ip link set lo up; ip link add node0 type bridge; ip addr add 10.200.0.1/24 dev node0; ip link set node0 up
    ip route add default dev node0
    echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
}

link_programs() {
    local L=$P/debian/usr/lib/x86_64-linux-gnu
    for t in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do
        printf '#!/bin/sh\nLD_LIBRARY_PATH=%s XTABLES_LIBDIR=%s/xtables exec xtables-legacy-multi %s "$@"\n' "$L" "$L" $t >"$S/bin/$t"
        chmod +x "$S/bin/$t"
    done
    ln -sf "$P/first/bin/helm" "$S/bin/helm4"; ln -sf "$P/second/bin/helm" "$S/bin/helm3"
}

write_credentials() {
    openssl genrsa -out pki/sa.key 2048
    local key=(-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    openssl req "${key[@]}" -subj /CN=ca -addext keyUsage=critical,keyCertSign -keyout pki/ca.key -out pki/ca.crt
    openssl req "${key[@]}" -subj /CN=api -CA pki/ca.crt -CAkey pki/ca.key -addext basicConstraints=CA:FALSE -keyout pki/api.key -out pki/api.crt \
        -addext subjectAltName=IP:10.200.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc.cluster.local
    echo "$(openssl rand -hex 16),admin,admin,system:masters" >pki/tokens.csv
    cat >kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: c}}],
 clusters: [{name: c, cluster: {server: "https://10.200.0.1:6443", certificate-authority: $S/pki/ca.crt}}],
 users: [{name: c, user: {token: "$(cut -d, -f1 pki/tokens.csv)"}}]}
END
}

# The OOM scores stay at 0, because lowering them needs CAP_SYS_RESOURCE.
write_settings() {
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.devmapper"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/busybox:1"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$P/debian/usr/lib/cni"
conf_dir = "$S/cni"
END
    cat >cni/10.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
address: 127.0.0.1
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failSwapOn: false
syncFrequency: 10s
oomScoreAdj: 0
featureGates: {KubeletInUserNamespace: true}
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/kubelet/volume-plugins
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
    # Responses are cached for 30 s, as in many clusters, so a restarted pod has a stale address.
    cat >Corefile <<END
.:53 {
  bind 10.200.0.1
  errors
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $S/kubeconfig c
    pods insecure
    ttl 30
  }
  cache 30
}
END
}

# The node is named localhost, so that `kubectl exec` and `logs` reach the kubelet on loopback.
start_components() {
    start containerd --config containerd.toml
    start etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
        --listen-peer-urls http://127.0.0.1:2380
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.200.0.1 \
        --tls-cert-file pki/api.crt --tls-private-key-file pki/api.key --token-auth-file pki/tokens.csv \
        --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer https://kubernetes.default.svc.cluster.local \
        --service-account-key-file pki/sa.key --service-account-signing-key-file pki/sa.key --kubelet-preferred-address-types Hostname
    retry kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
        --service-account-private-key-file pki/sa.key --root-ca-file pki/ca.crt --flex-volume-plugin-dir /var/lib/kubelet/volume-plugins
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    start kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip 10.200.0.1 --hostname-override localhost
    start kube-proxy --kubeconfig kubeconfig --hostname-override localhost --proxy-mode iptables --cluster-cidr 10.244.0.0/24 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0
    start coredns -conf Corefile
    retry kubectl wait --for condition=Ready node/localhost --timeout 1s
}

case ${1:-} in
probe | up | down) "$1" ;;
install) is_installed || install_packages ;;
is-up) is_up && [ -e "$S/ready" ] ;;
run)
    is_up || fail "Kubernetes is not running: start it with \`cargo xtask kubernetes --up\`"
    exec nsenter --target "$(init_pid)" --net --mount --pid --uts env --chdir="$PWD" "${@:2}"
    ;;
init)
    [ $$ = 1 ] || fail "init changes mounts and the network, so only \`up\` may start it"
    isolate; cd "$S"; link_programs; write_credentials; write_settings; start_components
    touch ready
    # As the first process, the shell also reaps orphans.
    while :; do sleep 3600 & wait $! || :; done
    ;;
*) fail "usage: cluster.sh probe | install | up | down | is-up | run COMMAND…" ;;
esac
