//go:build linux

package daemon

import "github.com/heddle-net/heddle/overlay"

// dataPaths returns the state of the paths that are being probed.
func (m *member) dataPaths() overlay.DataPaths { return nil }

// dataPathProbes returns the number of probes that were sent through the data path.
func (m *member) dataPathProbes() uint64 { return 0 }
