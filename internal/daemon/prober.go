//go:build linux

package daemon

import (
	"time"

	"github.com/heddle-net/heddle/internal/paths"
	"github.com/heddle-net/heddle/overlay"
)

func (m *member) newProber() *paths.Prober {
	return paths.NewProber(paths.ProberConfig{
		Self:      m.nodeID(),
		Open:      m.core.kernel.OpenProbeSocket,
		RoundTrip: func(overlay.NodeID) time.Duration { return m.gossip.Load().RoundTrip() },
		Report:    m.reportDataPath,
		Log:       m.log,
	})
}

// dataPaths returns the state of the paths that are being probed.
func (m *member) dataPaths() overlay.DataPaths { return m.prober.DataPaths() }

// dataPathProbes returns the number of probes that were sent through the data path.
func (m *member) dataPathProbes() uint64 { return m.prober.Sent() }
