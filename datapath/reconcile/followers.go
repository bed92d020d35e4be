package reconcile

// RoundEnded is closed when the round that is under way, or the next, has ended. It is for those
// who keep objects on the links that this loop makes.
func (l *Loop) RoundEnded() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.done
}

// CountDrift adds what those have repaired to Status.Drift.
func (l *Loop) CountDrift(kind string, repairs int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if repairs > 0 {
		l.status.Drift[kind] += uint64(repairs)
	}
}
