// Package problems keeps a node's one list of problems, and merges the lists of a cluster. Components
// say what is wrong now. This package adds severities and start times, and leaves out what is silenced,
// brief, or only a symptom of another entry. See docs/dev/decisions/0121.
package problems

import (
	"slices"

	"github.com/heddle-net/heddle/overlay/problem"
)

// Kind describes all problems that have one code.
type Kind struct {
	Code     problem.Code
	Severity problem.Severity // a problem may have a lower one
	Meaning  string           // for the manual
	Remedy   string           // for the manual, and for a problem that has none
}

// Catalog has every code. `go test ./diag/problems -update` writes it to the manual.
var Catalog = []Kind{
	{problem.ConnectionsFailing, problem.Outage, "Workloads' connections or lookups to a destination keep failing. The severity depends on [the destination](#failing-connections).", "run `heddle trace` from the client to the destination"},
	{problem.ServiceDown, problem.Outage, "A service has lost its last working backend.", "start its containers, or run `heddle service ps`"},
	{problem.ServiceEmpty, problem.Advice, "A service has not had a backend yet, or its first ones are starting.", "start a container with the label `heddle.service`"},
	{problem.LastResort, problem.Outage, "A service has no healthy backend, and uses the best of the others. This is an outage only if no packet reaches them.", "run `heddle service ps`"},
	{problem.NotListening, problem.Outage, "A workload gets connections for a port on which it does not listen at its address in the network.", "bind the server to 0.0.0.0 or [::], or correct the target port"},
	{problem.ListensOnBridge, problem.Advice, "A container listens only in another network, such as its Compose bridge, or only in the other IP version. Only `doctor` looks for this.", "bind the server to 0.0.0.0 or [::] if other hosts need it"},
	{problem.UnhealthyBackend, problem.Advice, "A backend fails its container's health check, as a standby may.", "read the check's output with `docker inspect`"},
	{problem.UnknownService, problem.Warning, "A workload names a service that does not exist.", "check the name with `heddle service ls`"},
	{problem.GatewayAsClient, problem.Advice, "A backend's default route is in another network, so outside clients appear as the gateway.", "do not trust the gateway's address, or set `gw_priority`"},
	{problem.ProxyRoutes, problem.Outage, "Traefik gets no routes for a workload or service, because a label is invalid or conflicts with another's.", "correct the label"},
	{problem.PortClosed, problem.Warning, "A service publishes a port in an internal network.", "publish it in another network"},
	{problem.PortConflict, problem.Warning, "A process on the host listens on a published port, or two services need the same port on a node.", "move one of them to another port"},
	{problem.LoadBalancing, problem.Outage, "Virtual IPs could not be set up in a workload's namespace.", "remove the cause that the error names; heddle keeps trying"},
	{problem.PolicyClosesPort, problem.Outage, "A policy denies all clients of a published port.", "add the printed rule, unless that is intended"},
	{problem.PolicyDeniesMasqueraded, problem.Warning, "A policy has recently denied clients that the host masquerades, such as Tailscale's.", "add the printed rule, unless that is intended"},
	{problem.PolicyCutsOff, problem.Warning, "No rule allows a client to reach some of a service's backends.", "add a rule, or tag the backends"},
	{problem.PolicyDeniesAlias, problem.Warning, "A name that a DNS rule allows resolves to a service, which the policy denies.", "add a rule for that service"},
	{problem.PolicyExcludesNode, problem.Warning, "A policy no longer allows a workload, or one of its tags, on its node.", "label the node, or move the workload"},
	{problem.RouteBypass, problem.Warning, "A workload's traffic leaves through another network, and so avoids an egress IP, a policy or a limit.", "set `gw_priority`"},
	{problem.NamespaceLost, problem.Warning, "A workload's network namespace is gone.", "attach the workload again, or detach it"},
	{problem.WorkloadDrained, problem.Advice, "A workload was taken out of service.", "run `heddle endpoint activate`"},
	{problem.InvalidLabel, problem.Warning, "One of heddle's labels has a value that it cannot use, or an entry that matches nothing.", "correct the label"},
	{problem.IgnoredOption, problem.Advice, "The container engine has accepted an option that has no effect.", "remove the option"},
	{problem.ShadowedName, problem.Advice, "A name or alias has no effect, because another takes precedence or the network does not allow it.", "use another name"},
	{problem.NoNameServer, problem.Warning, "A Docker container started before the host had a name server, and cannot resolve external names.", "restart the container"},
	{problem.DNSSetup, problem.Outage, "DNS, DHCP or service discovery could not be set up for some workloads.", "remove the cause that the error names; heddle keeps trying"},
	{problem.NoSourceGuard, problem.Advice, "The kernel cannot keep macvlan or ipvlan workloads from spoofing.", "use a newer kernel"},
	{problem.EngineSync, problem.Warning, "heddle cannot follow Docker or Podman, or apply one of a container's settings.", "check the engine with `docker info` or `podman info`"},
	{problem.EngineStopped, problem.Warning, "Docker has containers in heddle's networks, and is not running. A drained node does not report this.", "start Docker"},
	{problem.StartFailed, problem.Warning, "A container with a restart policy is down, because heddle has refused or failed its start, or has tried in vain to start it again.", "remove the cause that the error names"},
	{problem.NetworkDropped, problem.Warning, "A container runs without a network, because Docker 29 disconnected it at a failed start, and heddle could not undo that.", "recreate the container, or connect it again"},
	{problem.RestartLoop, problem.Warning, "A container's restart policy has restarted it three times in five minutes. An exit with 0 counts only for a backend or a container with a published port.", "read its output with `docker logs`"},
	{problem.Unhealthy, problem.Warning, "A container that is no service's backend fails its health check, and no healthy workload shares one of its names.", "read the check's output with `docker inspect`"},
	{problem.OutsideNetwork, problem.Warning, "A container has the label `heddle.service`, but is not in that service's network.", "connect it to the network"},
	{problem.NoDNSFallback, problem.Advice, "The kernel refuses the rules that serve a container's DNS while the daemon is stopped, as it may with `userns-remap`.", "restart the daemon instead of stopping it"},
	{problem.NetworkFull, problem.Warning, "A network has no free address.", "add a subnet"},
	{problem.RouteOverlap, problem.Warning, "The host routes part of a network's subnet elsewhere, as to a VPN. A wider route is not reported.", "remove the route, or move the workloads to another subnet"},
	{problem.AddressUnleased, problem.Outage, "A workload's address is no longer leased to its node.", "detach the workload, and attach it again"},
	{problem.DuplicateIdentifier, problem.Warning, "Two nodes claim one MAC address or WireGuard key.", "change one of them"},
	{problem.ParentDown, problem.Outage, "The parent interface of a macvlan or ipvlan network is down or missing.", "check the interface and its cable"},
	{problem.FloatingIP, problem.Outage, "No node serves a floating IP.", "run `heddle address ls`"},
	{problem.EgressIP, problem.Outage, "An egress IP has no working gateway.", "run `heddle egress ls`"},
	{problem.NodeExcluded, problem.Outage, "The node takes no part in its cluster, because it is locked, was removed or is a duplicate.", "run `heddle unlock`, or leave and join again"},
	{problem.NodeUnreachable, problem.Warning, "A node does not respond. For a drained or ephemeral node, this is advice.", "start its host and its daemon"},
	{problem.NodeAddress, problem.Outage, "A node has lost its data-path address, or another node claims it.", "restore the address"},
	{problem.PortBlocked, problem.Outage, "VXLAN packets do not reach a node whose daemon responds.", "allow the port between the nodes in every firewall"},
	{problem.PathImpaired, problem.Warning, "The data path to a node loses some or all packets, or needs a relay although neither node is behind NAT.", "check the links and the firewalls between both nodes"},
	{problem.EndpointsUnknown, problem.Warning, "The node has not received another node's endpoints.", "start that node's daemon, or remove the node"},
	{problem.NoManager, problem.Warning, "The node reaches no manager.", "start a manager's daemon, or open its control port"},
	{problem.NoLeader, problem.Warning, "The managers have no leader.", "start a majority of the managers, and run `heddle doctor` on one"},
	{problem.ManagerFailed, problem.Warning, "The node's manager is not running.", "remove the cause that the error names, and run `systemctl restart heddle`"},
	{problem.StateRolledBack, problem.Warning, "The managers' disks were restored to an older state than other nodes have.", "stop the other managers, and run `heddle recover` on one"},
	{problem.UpgradePending, problem.Advice, "Some nodes run an older version.", "upgrade them"},
	{problem.UpgradeRequired, problem.Outage, "A node's version is too old for this cluster. It may ignore policies and allowlists, and if it is a manager, the cluster accepts no changes.", "upgrade it"},
	{problem.KeyOverdue, problem.Warning, "The rotation of a key is overdue.", "run `heddle key rotate` on a manager"},
	{problem.CertificateExpiring, problem.Warning, "The node's certificate expires within 30 days.", "restore its connection to a quorum of managers"},
	{problem.HookFailing, problem.Warning, "The last run of a hook failed, so visitors may be sent to a node that is down. Only the leader reports this.", "run `heddle hook run` on the leader"},
	{problem.HookMissing, problem.Warning, "A node has a hook's label, but a manager lacks the file, or must not run it.", "install the hook in `/etc/heddle/hooks` on every manager"},
	{problem.HostFirewall, problem.Outage, "The host's firewall drops heddle's traffic, or that of one node. This is a warning until that affects a published port or a path in use.", "add the printed rule"},
	{problem.UplinkRejected, problem.Warning, "The host's firewall rejects its own traffic to 169.254.0.0/16, as on Oracle Cloud.", "add the printed rule"},
	{problem.HostRoute, problem.Warning, "A route discards a workload's traffic, or sends link-local addresses into heddle's interfaces.", "delete the route"},
	{problem.KernelState, problem.Outage, "The kernel refuses part of heddle's configuration.", "remove the cause that the error names; heddle keeps trying"},
	{problem.TableFull, problem.Outage, "A conntrack or neighbor table is full or, as a warning, may soon be.", "raise its limit with the printed `sysctl`"},
	{problem.DiskSpace, problem.Warning, "The disk of the data directory is nearly full.", "free some space"},
	{problem.CannotSave, problem.Warning, "The node cannot save its changes.", "repair the disk, or free some space"},
	{problem.FileQuarantined, problem.Advice, "A corrupt or missing state file was replaced.", "delete the quarantined file"},
	{problem.TaskFailing, problem.Warning, "One of the daemon's background tasks keeps failing.", "remove the cause that the error names; `journalctl -u heddle` has the details"},
	{problem.NotChecked, problem.Warning, "A node did not answer, or could not run a check, so the list is incomplete.", "run `heddle doctor` on that node"},
}

// KindOf returns the description of a code, and whether this version knows it.
func KindOf(code problem.Code) (Kind, bool) {
	i := slices.IndexFunc(Catalog, func(k Kind) bool { return k.Code == code })
	if i < 0 {
		return Kind{}, false
	}
	return Catalog[i], true
}
