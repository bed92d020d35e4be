package datapath

import "net/netip"

// PluginLink is a link that a third-party Docker network driver has created for a workload. heddle
// moves it into the workload's namespace and later back to the host. The reconciler does not manage
// it.
type PluginLink struct {
	Name     string // its name on the host, where it is created
	NS       NS     // the workload's
	IfName   string // its name in NS
	MAC      MAC    // zero keeps the existing MAC
	Prefixes []netip.Prefix
	Routes   []Route // only Prefix, Via and Metric are used
}
