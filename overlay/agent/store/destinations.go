package store

var keyDestinations = []byte("destinations") // older versions ignore it

// SaveDestinations stores the destinations that the node's workloads have reached. Their type belongs to a
// higher layer.
func (s *Store) SaveDestinations(all any) error { return s.save(keyDestinations, all) }

// LoadDestinations decodes what SaveDestinations has stored.
func (s *Store) LoadDestinations(into any) error { return s.get(keyDestinations, into) }
