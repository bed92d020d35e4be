package raftnode

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// timeoutFile holds the cluster's election timeout. It is next to the log, because a restarted manager
// applies its log only after an election.
const timeoutFile = "election-timeout"

// timeoutSetting is the content of timeoutFile.
type timeoutSetting struct {
	Timeout  time.Duration `json:"timeout"`  // 0 selects Config.Timing
	Revision uint64        `json:"revision"` // of the state in which it was found
}

// loadTimeout returns the saved setting. If there is no usable one, the state supplies it again after
// an election.
func loadTimeout(dir string) *timeoutSetting {
	var saved timeoutSetting
	data, err := os.ReadFile(filepath.Join(dir, timeoutFile))
	if err != nil || json.Unmarshal(data, &saved) != nil || overlay.ValidateElectionTimeout(saved.Timeout) != nil {
		return &timeoutSetting{}
	}
	return &saved
}

// SetElectionTimeout adopts and saves the election timeout that the state has at a revision. Earlier
// revisions, through which a replay of the log passes, are ignored. The timeout takes effect even if
// it cannot be saved. Calls must not be concurrent.
func (n *Node) SetElectionTimeout(timeout time.Duration, revision uint64) error {
	if current := n.timeout.Load(); timeout == current.Timeout || revision < current.Revision {
		return nil
	}

	setting := &timeoutSetting{Timeout: timeout, Revision: revision}
	n.timeout.Store(setting)
	n.timeoutChanged.Send()

	data, err := json.Marshal(setting)
	if err == nil {
		err = disk.WriteFile(filepath.Join(n.Dir, timeoutFile), bytes.NewReader(data))
	}
	if err != nil {
		return fmt.Errorf("failed to save the election timeout: %w", err)
	}
	return nil
}

// timing returns the timeouts that the library should use.
func (n *Node) timing() Timing {
	t := n.Timing
	if timeout := n.timeout.Load().Timeout; timeout != 0 {
		t.Heartbeat, t.Election, t.Lease = timeout, timeout, timeout
	}
	return t
}
