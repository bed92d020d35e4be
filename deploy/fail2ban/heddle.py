"""A fail2ban action that bans clients from this node's workloads in one heddle network.

    action = heddle.py[network=shop_edge]

The host's firewall does not see a client that enters through another node, so the bans are in the network's namespace.
That namespace may appear after fail2ban has restored its bans, and may be replaced at any time. A command action would
lose them, because fail2ban runs it only once for each ban.
"""

import glob
import ipaddress
import os
import re
import select
import subprocess
import threading

from fail2ban.server.actions import ActionBase

NAMESPACES = "/run/netns/"
FIRST_RETRY, LAST_RETRY = 0.1, 30  # seconds

# Adding the table first lets one transaction delete it, whether or not it exists.
DELETE = "table inet {table}\ndelete table inet {table}\n"

# The reset frees the server, which would otherwise retransmit for minutes.
CREATE = """table inet {table} {{
    set banned4 {{ type ipv4_addr; flags interval; {ipv4} }}
    set banned6 {{ type ipv6_addr; flags interval; {ipv6} }}
    chain forward {{
        type filter hook forward priority -1;
        ip saddr @banned4 drop
        ip6 saddr @banned6 drop
        ip daddr @banned4 meta l4proto tcp reject with tcp reset
        ip6 daddr @banned6 meta l4proto tcp reject with tcp reset
        ip daddr @banned4 drop
        ip6 daddr @banned6 drop
    }}
}}
"""


class Failure(Exception):
    pass


def run(*args, stdin=""):
    try:
        done = subprocess.run(args, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, universal_newlines=True, timeout=30)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error))
    if done.returncode != 0:
        raise Failure(done.stderr.strip())
    return done.stdout.strip()


def nft(namespace, script):
    run("nsenter", "--net=" + NAMESPACES + namespace, "nft", "-f", "-", stdin=script)


def elements(bans, version):
    """Merges overlapping subnets, which nft refuses."""
    merged = ", ".join(map(str, ipaddress.collapse_addresses(ban for ban in bans if ban.version == version)))
    return merged and "elements = { %s };" % merged


def namespaces_version():
    """Returns a value that changes with heddle's namespaces. The kernel reuses their inodes, so it includes a time."""
    try:
        return os.stat(NAMESPACES).st_mtime_ns, {path: os.stat(path).st_ino for path in glob.glob(NAMESPACES + "heddle-*")}
    except FileNotFoundError:
        return None


class Action(ActionBase):
    def __init__(self, jail, action_name, **options):
        super().__init__(jail, action_name)
        self._table = "f2b-" + re.sub(r"[^A-Za-z0-9-]", lambda match: "_%x_" % ord(match.group()), jail.name)
        self._lock = threading.Lock()
        self._bans = set()
        self._thread = None
        self._stopping = False
        self._found = None  # the network and the namespaces_version() for which _namespace is right
        self._namespace = ""
        self._written = None
        self.reload(**options)

    def clearAllParams(self):
        """fail2ban keeps an action across a reload only if it has this method."""

    def reload(self, network="", **_):
        if not network:
            raise ValueError("jail %s names no heddle network; use heddle.py[network=NAME]" % self._jail.name)
        self._network = network
        self._wake()

    def start(self):
        self._woken, self._waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    def stop(self):
        if self._thread:
            self._stopping = True
            self._wake()
            self._thread.join()
            self._thread = None
            os.close(self._woken)
            os.close(self._waker)
            self._remove()

    def ban(self, info):
        self._change(self._bans.add, info)

    def unban(self, info):
        self._change(self._bans.discard, info)

    def _change(self, operation, info):
        # A filter can ban any text, such as a user's name. This refuses that, and drops an IPv6 zone.
        ban = ipaddress.ip_network(re.sub(r"%[^/]*", "", str(info["ip"])), strict=False)
        with self._lock:
            operation(ban)
        self._wake()

    def _wake(self):
        if self._thread:
            try:
                os.write(self._waker, b".")
            except BlockingIOError:  # it has been woken already
                pass

    def _follow(self):
        """Writes the bans whenever they or the mounts change. A namespace is a mount."""
        with open("/proc/self/mounts") as mounts:
            events = select.poll()
            events.register(mounts, select.POLLPRI)
            events.register(self._woken, select.POLLIN)
            retry, logged = FIRST_RETRY, None
            while not self._stopping:
                try:
                    self._write()
                    if logged:
                        self._logSys.notice("[%s] Bans apply in heddle network %s", self._jail.name, self._network)
                    timeout = logged = None
                except Failure as failure:
                    if logged != str(failure):
                        self._logSys.warning("[%s] Bans do not apply in heddle network %s yet: %s", self._jail.name, self._network, failure)
                    timeout, retry, logged = retry * 1000, min(2 * retry, LAST_RETRY), str(failure)

                for ready, _ in events.poll(timeout):
                    retry = FIRST_RETRY
                    if ready == self._woken:
                        os.read(ready, 65536)

    def _write(self):
        """Asks the daemon only if the namespace may have changed, and uses the last one while the daemon is down."""
        current = self._network, namespaces_version()
        try:
            if current != self._found:
                self._find(current)
        finally:
            with self._lock:
                bans = frozenset(self._bans)
            wanted = self._namespace, current, bans
            if self._has_namespace() and wanted != self._written:
                nft(self._namespace, (DELETE + CREATE).format(table=self._table, ipv4=elements(bans, 4), ipv6=elements(bans, 6)))
                self._written = wanted

    def _find(self, current):
        namespace = run("heddle", "network", "inspect", "--format", "{{.Namespace}}", "--", current[0])
        if namespace != self._namespace:
            self._remove()
            self._namespace = namespace
        if not self._has_namespace():
            raise Failure("this node has no workload or port in it")
        self._found = current

    def _has_namespace(self):
        return self._namespace and os.path.exists(NAMESPACES + self._namespace)

    def _remove(self):
        self._written = None
        if self._has_namespace():
            nft(self._namespace, DELETE.format(table=self._table))
