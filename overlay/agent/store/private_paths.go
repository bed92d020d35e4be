package store

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

var keyPrivatePaths = []byte("privatePaths")

// privatePaths are the paths that were proven while this node had the local address From.
type privatePaths struct {
	From  netip.Addr                             `json:"from"`
	Peers map[overlay.NodeID]overlay.PrivatePath `json:"peers"`
}

// SavePrivatePaths stores the private addresses at which peers were reached from a local address.
func (s *Store) SavePrivatePaths(from netip.Addr, paths map[overlay.NodeID]overlay.PrivatePath) error {
	return s.save(keyPrivatePaths, privatePaths{From: from, Peers: paths})
}

// LoadPrivatePaths returns the stored paths, unless they were found from another local address.
func (s *Store) LoadPrivatePaths(from netip.Addr) (map[overlay.NodeID]overlay.PrivatePath, error) {
	var stored privatePaths
	if err := s.get(keyPrivatePaths, &stored); err != nil || stored.From != from {
		return nil, err
	}
	return stored.Peers, nil
}
