package admission

import "github.com/heddle-net/heddle/overlay"

// checkBandwidth rejects bandwidth limits in a network without bridge ports. They could be enforced
// only in the workload's own namespace, where the workload could remove them.
func checkBandwidth(a Attach) error {
	n := a.Network
	limited := a.Bandwidth.Apply(overlay.Bandwidth{}) != overlay.Bandwidth{}
	if !limited || hasBridge(n) {
		return nil
	}
	return overlay.Errorf(overlay.Unsupported,
		"cannot limit the bandwidth of %s in network %s: driver %s does not support limits; omit the rates, or use an overlay or bridge network",
		a.Name, n.Name, n.Driver)
}
