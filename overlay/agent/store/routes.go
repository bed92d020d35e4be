package store

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

var (
	keyRoutes       = []byte("routes")
	keyPrivatePaths = []byte("privatePaths") // written by versions below feature level 11
)

// savedRoutes are the routes that were found while this node had the local address From.
type savedRoutes struct {
	From netip.Addr `json:"from"`
	pair.Saved
}

// SaveRoutes stores the routes by which peers were reached from a local address.
func (s *Store) SaveRoutes(from netip.Addr, saved pair.Saved) error {
	return s.save(keyRoutes, savedRoutes{From: from, Saved: saved})
}

// LoadRoutes returns the stored routes. If they were found from another local address, it returns only
// the hints.
func (s *Store) LoadRoutes(from netip.Addr) (pair.Saved, error) {
	var stored savedRoutes
	if err := s.get(keyRoutes, &stored); err != nil {
		return pair.Saved{}, err
	}
	if !stored.From.IsValid() {
		return s.loadPrivatePaths(from)
	}
	if stored.From != from {
		stored.Routes = nil
	}
	return stored.Saved, nil
}

// loadPrivatePaths converts what an older version has stored.
func (s *Store) loadPrivatePaths(from netip.Addr) (saved pair.Saved, err error) {
	var stored struct {
		From  netip.Addr                             `json:"from"`
		Peers map[overlay.NodeID]overlay.PrivatePath `json:"peers"`
	}
	if err := s.get(keyPrivatePaths, &stored); err != nil || stored.From != from {
		return saved, err
	}

	saved.Routes = map[overlay.NodeID]pair.Route{}
	for id, path := range stored.Peers {
		if path.InUse {
			saved.Routes[id] = pair.Route{Addr: path.Addr}
		} else {
			saved.Routes[id] = pair.Route{Spare: path.Addr}
		}
	}
	return saved, nil
}
