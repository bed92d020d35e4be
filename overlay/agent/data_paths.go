package agent

import (
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Prober probes the data path to the peers that are in use.
type Prober interface {
	// SetNetworks sets the networks to probe through, and the peers in each that are probed even without
	// traffic. It keeps its arguments, and does not block.
	SetNetworks(networks map[overlay.NetworkID]*plan.ProbedNetwork, watched map[overlay.NetworkID][]overlay.NodeID)
	// ProbeDataPath probes the path to a peer as if traffic had been sent, and reports whether that is possible.
	ProbeDataPath(overlay.NetworkID, overlay.NodeID) bool
	// DataPaths returns the latest verdicts.
	DataPaths() overlay.DataPaths
	// ImpairedChanged signals a change to a path that is or was impaired.
	ImpairedChanged() <-chan struct{}
}

// updateProber passes a view to the prober.
func (st *state) updateProber(v plan.View) {
	if st.Prober != nil {
		st.Prober.SetNetworks(v.ProbedNetworks(), st.watchedPeers(v))
	}
}

// dataPaths returns the state of the paths that are being probed.
func (st *state) dataPaths() overlay.DataPaths {
	if st.Prober == nil {
		return nil
	}
	return st.Prober.DataPaths()
}

func (st *state) impairedChanged() <-chan struct{} {
	if st.Prober == nil {
		return nil
	}
	return st.Prober.ImpairedChanged()
}
