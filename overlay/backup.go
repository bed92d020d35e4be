package overlay

import "time"

// Backup is a snapshot of the cluster state, including the cluster's secret keys.
type Backup struct {
	State []byte `json:"state"`
	// Alone is set if the backup comes from one manager's local state instead of from the leader.
	// Age is the time since that manager last had contact with a leader, or negative if it has had
	// none since it started.
	Alone bool          `json:"alone,omitempty"`
	Age   time.Duration `json:"age,omitempty"`
}

// RestoreRequest restores a cluster from a backup. The node must not be in a cluster, and becomes
// the only manager.
type RestoreRequest struct {
	State []byte `json:"state"` // Backup.State
	// Try requests a dry run: the response describes what would be done.
	Try bool `json:"try,omitempty"`
	// Force restores even if managers of the cluster are running without a leader.
	Force bool `json:"force,omitempty"`

	// The addresses have the same meaning as in InitRequest.
	AdvertiseAddr string `json:"advertiseAddr,omitempty"`
	ListenAddr    string `json:"listenAddr,omitempty"`
	DataPathAddr  string `json:"dataPathAddr,omitempty"`
}
