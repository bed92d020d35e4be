package sockdiag

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/testenv"
)

// Any other result would mean that the request is malformed, and so says nothing about the kernel.
func TestTryCloseIsConclusive(t *testing.T) {
	testenv.NeedRoot(t)
	err := tryClose()
	if !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EOPNOTSUPP) {
		t.Fatalf("got %v, want ENOENT or EOPNOTSUPP", err)
	}
	if supported := (Sockets{}).CheckClose() == nil; supported != errors.Is(err, unix.ENOENT) {
		t.Errorf("supported = %v after %v", supported, err)
	}
}
