package docker

import "time"

// Repetition limits how long heddle repeats a container's start. It is stored, so that a restart of the
// daemon neither ends nor extends that time.
type Repetition struct {
	Until   time.Time `json:"until"`
	Error   string    `json:"error"`           // the container's, after heddle's latest attempt
	IsEarly bool      `json:"early,omitempty"` // it began with an early failure, not with a temporary cause
}

// Repetitions returns the saved repetitions, by container ID. The caller must not modify them.
func (d *Driver) Repetitions() map[string]Repetition {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.Repetitions
}

// SaveRepetitions replaces the saved repetitions.
func (d *Driver) SaveRepetitions(all map[string]Repetition) error {
	return d.noteState(func(s *State) { s.Repetitions = all })
}

// forgetRepetitions gives the starts of a new engine their full time. That is saved with the next change.
func (d *Driver) forgetRepetitions() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state.Repetitions = nil
}
