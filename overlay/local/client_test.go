package local

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

// The permission error names the group that may use the socket, and what that access implies.
func TestNoPermission(t *testing.T) {
	testenv.NeedRoot(t)
	socket := filepath.Join(t.TempDir(), "heddle.sock")
	if err := os.WriteFile(socket, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	const daemon = 1 // this group exists on every Linux system
	for mode, want := range map[fs.FileMode]string{0o600: "socket-group", 0o660: "the group daemon"} {
		if err := errors.Join(os.Chown(socket, 0, daemon), os.Chmod(socket, mode)); err != nil {
			t.Fatal(err)
		}
		msg := NewClient(socket).explainFailure(fs.ErrPermission).Error()
		if !strings.Contains(msg, want) || !strings.Contains(msg, "full control") {
			t.Errorf("mode %o: %q does not contain %q", mode, msg, want)
		}
	}
}

// Only Linux is told to start the daemon.
func TestNoDaemonRemedy(t *testing.T) {
	for _, tc := range []struct {
		goos string
		err  error
		want string
	}{
		{"linux", fs.ErrNotExist, "systemctl start heddle"},
		{"darwin", fs.ErrNotExist, "-H ssh://"},
		{"windows", errors.New("winapi error #10050"), "-H ssh://"},
	} {
		err := NewClient(DefaultSocket).explainFailureOn(tc.goos, tc.err)
		if !errors.Is(err, ErrNoDaemon) || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want ErrNoDaemon with %q", tc.goos, err, tc.want)
		}
	}
}
