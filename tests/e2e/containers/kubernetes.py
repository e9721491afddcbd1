"""A Kubernetes of one node inside a host of `hosts.py`, with DNS, Services and local volumes.

Its processes end with the host. Pods have no resource limits, because the machine's cgroups and
kernel settings are read-only to them and to the kubelet.
"""

import json
import secrets

import yaml

from harness.support import wait

SERVICES, PODS = "10.96.0.0/16", "10.244.0.0/24"
HOME = "/srv/kubernetes"
PAUSE = "localhost/pause:1"
ISOLATE = f"""
mount -t tmpfs none /var/lib
mkdir -p {HOME}/log
mount --bind {HOME}/log /var/log
for part in kernel vm fs; do mount --bind -o ro /proc/sys/$part /proc/sys/$part; done
mount -o remount,bind,ro /sys
# The kubelet would write these values unless it reads them, so it reads plain files.
cover() {{ echo $2 >/run/${{1#*/}}; mount --bind /run/${{1#*/}} /proc/sys/$1; }}
cover vm/overcommit_memory 1
cover kernel/panic 10
cover kernel/panic_on_oops 1
mount --make-rshared /srv
mount --make-rshared /run
# These two belong to the host's network namespace.
echo 1 >/proc/sys/net/ipv4/ip_forward
ip route add {SERVICES} dev eth0
"""
# The kubelet does not start without these controllers. The runtime must not see them.
KUBELET = """
for name in cpu cpuacct cpuset memory; do
    mkdir /sys/fs/cgroup/$name
    mount -t cgroup -o $name none /sys/fs/cgroup/$name
    mount -o remount,bind,ro /sys/fs/cgroup/$name
done
exec kubelet "$@"
"""
CONTAINERD = f"""
version = 2
root = "{HOME}/containerd"
disabled_plugins = [
    "io.containerd.internal.v1.opt",
    "io.containerd.monitor.v1.cgroups",
    "io.containerd.snapshotter.v1.aufs",
]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{HOME}/cni" }}
"""
BRIDGE = {
    "type": "bridge",
    "bridge": "pods",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": PODS},
}


class Kubernetes:
    def __init__(self, host, images, volumes):
        """Hands over these images of the host's podman, and offers so many volumes."""
        self.host = host
        host.sh(ISOLATE)
        self._start_api()
        self._start_runtime(images)
        wait(self.kubectl, "get --raw /readyz")
        self._start_controllers()
        self._start_node()
        for number in range(volumes):
            self._add_volume(f"volume-{number}")
        wait(self.kubectl, f"wait --for condition=Ready node/{host.name} --timeout 5s")
        wait(self.kubectl, "get serviceaccount default")

    def kubectl(self, words, code=0):
        return self.host.sh(f"kubectl --kubeconfig {HOME}/client.yaml {words}", code)

    def get(self, what):
        return json.loads(self.kubectl(f"get {what} --output json"))

    def apply(self, text):
        self._write("applied.yaml", text)
        self.kubectl(f"apply --filename {HOME}/applied.yaml")

    def _write(self, name, content):
        text = content if isinstance(content, str) else json.dumps(content)
        self.host.write(f"kubernetes/{name}", text)

    def _start(self, name, command):
        self.host.sh(f"cd {HOME}; setsid {' '.join(command.split())} >{name}.log 2>&1 &")

    def _start_api(self):
        token = secrets.token_hex(16)
        self._write("tokens.csv", f"{token},admin,1,system:masters\n")
        server = f"https://{self.host.address}:6443"
        cluster = {"server": server, "certificate-authority": "tls/apiserver.crt"}
        client = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self._write("client.yaml", client)
        self.host.sh(f"openssl genrsa -out {HOME}/accounts.key")
        self._start("etcd", "etcd --data-dir /var/lib/etcd")
        self._start(
            "apiserver",
            f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir tls
            --advertise-address {self.host.address} --service-cluster-ip-range {SERVICES}
            --token-auth-file tokens.csv --kubelet-preferred-address-types InternalIP
            --service-account-issuer test --service-account-key-file accounts.key
            --service-account-signing-key-file accounts.key""",
        )

    def _start_runtime(self, images):
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [BRIDGE]}
        self._write("cni/pods.conflist", network)
        self._write("containerd.toml", CONTAINERD)
        self._start("containerd", "containerd --config containerd.toml")
        lines = 'FROM scratch\nCOPY catatonit /\nENTRYPOINT ["/catatonit", "-P"]\n'
        self.host.write("pause/Containerfile", lines)
        self.host.sh(f"cp $(command -v catatonit) pause; podman build --quiet --tag {PAUSE} pause")
        wait(self.host.sh, "ctr version")
        for image in (PAUSE, *images):
            self.host.sh(f"podman save --quiet {image} | ctr --namespace k8s.io images import -")

    def _start_controllers(self):
        shared = "--kubeconfig client.yaml --leader-elect=false --secure-port 0"
        self._start("scheduler", f"kube-scheduler {shared}")
        self._start(
            "controllers",
            f"""kube-controller-manager {shared} --flex-volume-plugin-dir plugins
            --service-account-private-key-file accounts.key --root-ca-file tls/apiserver.crt""",
        )

    def _start_node(self):
        address = self.host.address
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [address],
            "clusterDomain": "cluster.local",
            "volumePluginDir": f"{HOME}/plugins",
            # The kubelet manages none of the machine's resources.
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"nodefs.available": "0%"},
            "failSwapOn": False,
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False,
            "maxOpenFiles": 8192,
            "oomScoreAdj": 0,
        }
        self._write("kubelet.yaml", yaml.safe_dump(settings))
        self._write("kubelet.sh", KUBELET)
        self._start(
            "kubelet",
            f"""unshare --mount --propagation unchanged sh -e kubelet.sh --config kubelet.yaml
            --kubeconfig client.yaml --root-dir {HOME}/kubelet --node-ip {address}""",
        )
        # With 0, kube-proxy leaves a setting of the kernel alone.
        self._start(
            "proxy",
            f"""kube-proxy --kubeconfig client.yaml --cluster-cidr {PODS} --oom-score-adj 0
            --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0
            --conntrack-tcp-timeout-close-wait 0""",
        )
        zone = f"kubernetes cluster.local {{\nkubeconfig {HOME}/client.yaml\n}}"
        self._write("Corefile", f". {{\nbind {address}\n{zone}\n}}\n")
        self._start("dns", "coredns -conf Corefile")

    def _add_volume(self, name):
        (self.host.disk / "kubernetes" / name).mkdir()
        here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [self.host.name]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "local": {"path": f"{HOME}/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}}
        self.apply(json.dumps(volume | {"spec": spec}))
