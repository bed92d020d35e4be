//go:build linux

package lab

import (
	"fmt"
	"os"
	"slices"
	"time"
)

// UseClock runs the host's future daemons, also after a reboot, under a wrapper that offsets the wall clock.
// The wrapper takes a file with the offset in seconds, and then a command.
func (h *Host) UseClock(wrapper []string) error {
	h.clockWrapper = wrapper
	return h.SetClock(0)
}

// SetClock makes the clock of UseClock jump to the real time plus an offset.
func (h *Host) SetClock(offset time.Duration) error {
	if err := os.WriteFile(h.clockFile()+".new", fmt.Appendln(nil, int64(offset.Seconds())), 0o600); err != nil {
		return err
	}
	return os.Rename(h.clockFile()+".new", h.clockFile())
}

func (h *Host) clockFile() string { return h.LogFile() + ".clock" }

func (h *Host) daemonCommand(args []string) []string {
	if h.clockWrapper == nil {
		return append([]string{"heddle", "daemon"}, args...)
	}
	return slices.Concat(h.clockWrapper, []string{h.clockFile(), h.Program("heddle"), "daemon"}, args)
}
