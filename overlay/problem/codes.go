package problem

// Code identifies a kind of problem. Codes are stable, and new versions may add more.
// docs/reference/problems.md describes each one.
type Code string

// LabelSilence lists the codes, separated by commas, that are not reported for the node, network,
// service or workload that has this label.
const LabelSilence = "heddle.silence"

// ConnectionsFailing is the effect of a fault, as the clients' node observes it. Its subject is a destination.
const ConnectionsFailing Code = "connections-failing"

// Services and their backends.
const (
	ServiceDown      Code = "service-down"
	ServiceEmpty     Code = "service-empty"
	LastResort       Code = "last-resort"
	NotListening     Code = "not-listening"
	ListensOnBridge  Code = "listens-on-bridge"
	UnhealthyBackend Code = "unhealthy-backend"
	UnknownService   Code = "unknown-service"
	GatewayAsClient  Code = "gateway-as-client"
	ProxyRoutes      Code = "proxy-routes"
	PortClosed       Code = "port-closed"
	PortConflict     Code = "port-conflict"
	LoadBalancing    Code = "load-balancing"
)

// Network policies.
const (
	PolicyClosesPort        Code = "policy-closes-port"
	PolicyDeniesMasqueraded Code = "policy-denies-masqueraded"
	PolicyCutsOff           Code = "policy-cuts-off"
	PolicyDeniesAlias       Code = "policy-denies-alias"
	PolicyExcludesNode      Code = "policy-excludes-node"
	RouteBypass             Code = "route-bypass"
)

// Workloads and their engines.
const (
	NamespaceLost   Code = "namespace-lost"
	WorkloadDrained Code = "workload-drained"
	InvalidLabel    Code = "invalid-label"
	IgnoredOption   Code = "ignored-option"
	ShadowedName    Code = "shadowed-name"
	NoNameServer    Code = "no-name-server"
	DNSSetup        Code = "dns-setup"
	NoSourceGuard   Code = "no-source-guard"
	EngineSync      Code = "engine-sync"
	EngineStopped   Code = "engine-stopped"
	StartFailed     Code = "start-failed"
	NetworkDropped  Code = "network-dropped"
	RestartLoop     Code = "restart-loop"
	Unhealthy       Code = "unhealthy"
	OutsideNetwork  Code = "outside-network"
	NoDNSFallback   Code = "no-dns-fallback"
)

// Networks and addresses.
const (
	NetworkFull         Code = "network-full"
	RouteOverlap        Code = "route-overlap"
	AddressUnleased     Code = "address-unleased"
	DuplicateIdentifier Code = "duplicate-identifier"
	ParentDown          Code = "parent-down"
	FloatingIP          Code = "floating-ip"
	EgressIP            Code = "egress-ip"
)

// The cluster.
const (
	NodeExcluded        Code = "node-excluded"
	NodeUnreachable     Code = "node-unreachable"
	NodeAddress         Code = "node-address"
	PortBlocked         Code = "port-blocked"
	PathImpaired        Code = "path-impaired"
	EndpointsUnknown    Code = "endpoints-unknown"
	NoManager           Code = "no-manager"
	NoLeader            Code = "no-leader"
	ManagerFailed       Code = "manager-failed"
	StateRolledBack     Code = "state-rolled-back"
	UpgradePending      Code = "upgrade-pending"
	UpgradeRequired     Code = "upgrade-required"
	KeyOverdue          Code = "key-overdue"
	CertificateExpiring Code = "certificate-expiring"
	HookFailing         Code = "hook-failing"
	HookMissing         Code = "hook-missing"
)

// The host and its daemon.
const (
	HostFirewall    Code = "host-firewall"
	UplinkRejected  Code = "uplink-rejected"
	HostRoute       Code = "host-route"
	KernelState     Code = "kernel-state"
	TableFull       Code = "table-full"
	DiskSpace       Code = "disk-space"
	CannotSave      Code = "cannot-save"
	FileQuarantined Code = "file-quarantined"
	TaskFailing     Code = "task-failing"
	NotChecked      Code = "not-checked"
)
