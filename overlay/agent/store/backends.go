package store

import (
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

var keyLastBackends = []byte("last-backends") // older versions ignore it

// SaveLastBackends stores the last known backend of each service that has had one.
func (s *Store) SaveLastBackends(all map[overlay.ServiceID]services.LastBackend) error {
	return s.save(keyLastBackends, all)
}

// LoadLastBackends returns what SaveLastBackends has stored.
func (s *Store) LoadLastBackends() (all map[overlay.ServiceID]services.LastBackend, err error) {
	err = s.get(keyLastBackends, &all)
	return all, err
}
