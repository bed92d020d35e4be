package netns

import (
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

func TestProcessStaysInItsNamespace(t *testing.T) {
	testenv.NeedNetworkNamespaces(t)
	for range 50 { // the scheduler chooses the thread
		if err := Temporary(func() error { return nil }); err != nil {
			t.Fatal(err)
		}
	}

	want, err := Inode(currentPath)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Inode("/proc/self/ns/net"); got != want {
		t.Errorf("the main thread is in namespace %d, want %d (%v)", got, want, err)
	}
}
