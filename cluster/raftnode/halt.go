package raftnode

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// ErrDiverged means that a manager has halted because its state differs from that of the others
// despite having the same log. Its vote and log would be harmless, but its API responses would be
// wrong.
var ErrDiverged = errors.New("this manager has halted")

// haltFile marks a halted manager and contains the reason. It is next to the log.
const haltFile = "differs"

// Halt stops a manager whose state has diverged, and keeps it from restarting.
func (n *Node) Halt(reason string) error {
	err := os.WriteFile(filepath.Join(n.Dir, haltFile), []byte(reason), 0o600)
	n.fsm.fail(fmt.Errorf("%w: %s", ErrDiverged, reason))
	return err
}

// checkHalted returns the reason why the manager in dir has halted, or nil.
func checkHalted(dir string) error {
	reason, err := os.ReadFile(filepath.Join(dir, haltFile))
	if err != nil {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrDiverged, reason)
}

// ResetHalted deletes the log of a halted manager that has since been demoted. If it is promoted
// again, it replicates the state from the others.
func ResetHalted(dir string) error {
	if checkHalted(dir) == nil {
		return nil
	}
	return os.RemoveAll(dir)
}
