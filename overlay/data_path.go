package overlay

import (
	"fmt"
	"time"
)

// DataPathState is the result of probes through the overlay, which a peer's kernel answers.
type DataPathState string

// The states of a data path. It is empty for a path that has not been probed.
const (
	DataPathWorking DataPathState = "working"
	DataPathLossy   DataPathState = "lossy"
	DataPathSilent  DataPathState = "silent"
)

// DataPath is what a node has observed of the path that workloads use to a peer. Encrypted and
// unencrypted networks use different ports, so each kind has its own.
type DataPath struct {
	Encrypted bool
	State     DataPathState
	Since     time.Time `json:",omitzero"` // when the state began
}

// Impaired reports whether the peer's workloads are used only if there are no others.
func (p DataPath) Impaired() bool { return p.State == DataPathLossy || p.State == DataPathSilent }

// Transport returns the name of the protocol that carries the path between the hosts.
func (p DataPath) Transport() string {
	if p.Encrypted {
		return "WireGuard"
	}
	return "VXLAN"
}

// Reason explains an impaired path, and is empty otherwise. All diagnostics use this text.
func (p DataPath) Reason() string {
	switch p.State {
	case DataPathSilent:
		return fmt.Sprintf("no reply through %s", p.Transport())
	case DataPathLossy:
		return fmt.Sprintf("packet loss through %s", p.Transport())
	}
	return ""
}

// DataPaths holds the paths that are being probed, by peer. It is never modified.
type DataPaths map[NodeID][]DataPath

// To returns the path to a peer in encrypted or in unencrypted networks.
func (d DataPaths) To(id NodeID, encrypted bool) DataPath {
	for _, p := range d[id] {
		if p.Encrypted == encrypted {
			return p
		}
	}
	return DataPath{Encrypted: encrypted}
}
