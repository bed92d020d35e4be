package netns

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/testenv"
)

func TestSpare(t *testing.T) {
	testenv.NeedNetworkNamespaces(t)
	d := Dir(t.TempDir())
	defer unix.Unmount(string(d), unix.MNT_DETACH)
	var s Spare
	defer s.Drop()
	var prepared uint64
	prepare := func() (err error) { prepared, err = Inode("/proc/thread-self/ns/net"); return err }
	ready := func() *os.File { s.creating.Wait(); return s.ns }
	if err := s.Make(d, "first", prepare); err != nil {
		t.Fatal(err)
	}
	defer d.Remove("first")

	spare, _ := InodeOf(ready())
	err := s.Make(d, "second", prepare)
	defer d.Remove("second")
	if named, _ := Inode(d.Path("second")); err != nil || named != spare || prepared != spare {
		t.Errorf("the spare was %d, but %d was prepared and %d was named: %v", spare, prepared, named, err)
	}
	ready()
	if err := s.Make(d, "second", prepare); !errors.Is(err, os.ErrExist) {
		t.Errorf("Make with a name in use returned %v, want ErrExist", err)
	}
	ready()
	err = s.Make(d, "third", func() error { return unix.EIO })
	if _, missing := os.Stat(d.Path("third")); !errors.Is(err, unix.EIO) || missing == nil {
		t.Errorf("Make with a failing prepare returned %v, want EIO; stat returned %v, want an error", err, missing)
	}
	last := ready()
	if s.Drop(); last.Close() == nil {
		t.Error("Drop left the spare open")
	}
}
