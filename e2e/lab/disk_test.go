//go:build linux

package lab_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

func TestSmallDiskSurvivesPowerOff(t *testing.T) {
	l := newLab(t, lab.Config{})
	h := l.Host(1)
	write := func(name string) error { return os.WriteFile(h.Path("/var/lib/heddle/"+name), []byte(name), 0o600) }
	if h.FillDisk() == nil {
		t.Fatal("FillDisk accepted a host without a small disk")
	}
	if err := errors.Join(write("old"), h.UseSmallDisk(t.Context()), h.FillDisk()); err != nil {
		t.Fatal(err)
	}

	powerOn, err := l.PowerOff(h)
	if err != nil {
		t.Fatal(err)
	}
	if h, err = powerOn(t.Context()); err != nil {
		t.Fatal(err)
	}

	if err := write("new"); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a write after the reboot returned %v, want ENOSPC", err)
	}
	_, err = os.Stat(h.Path("/var/lib/heddle/old"))
	if err := errors.Join(err, h.FillDisk(), h.FreeDisk(), write("new")); err != nil {
		t.Error(err)
	}
}
