//go:build linux

package hookdir

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/internal/testenv"
)

// newDir returns a directory with the hook dns, after running a shell command in its parent.
func newDir(t *testing.T, script, change string) Dir {
	t.Helper()
	parent := t.TempDir()
	// Another process writes the file, because a concurrent fork could keep it open for writing.
	cmd := exec.Command("sh", "-ec", `umask 022; chmod 700 . ..; mkdir hooks other; printf %s "$0" >hooks/dns; chmod 755 hooks/dns; `+change, script)
	cmd.Dir = parent
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", change, err, out)
	}
	return Dir(filepath.Join(parent, "hooks"))
}

func TestOnlyRootsFilesRun(t *testing.T) {
	const link = "mv hooks/dns other/real; ln -s ../other/real hooks/dns; "
	for change, want := range map[string]string{
		"":                    "",
		"chmod 700 hooks/dns": "",
		"chmod 1777 .":        "",
		link:                  "",
		"mv hooks other; ln -s $PWD/other/hooks hooks": "",

		"rm hooks/dns":                      "hooks/dns does not exist",
		"chmod 644 hooks/dns":               "not an executable file",
		"rm hooks/dns; mkdir hooks/dns":     "not an executable file",
		"ln -sf dns.x hooks/dns":            "dns.x does not exist",
		"rm hooks/dns; ln -s dns hooks/dns": "cannot follow",
		"chmod 775 hooks/dns":               "hooks/dns is writable",
		"chmod 757 hooks/dns":               "hooks/dns is writable",
		"chmod 775 hooks":                   "hooks is writable",
		"chmod 1777 hooks":                  "hooks is writable",
		"chmod 777 .":                       "is writable",
		link + "chmod 777 other":            "other is writable",
		link + "chmod 777 other/real":       "real is writable",
		link + "mkdir -m 777 open; ln -s ../other/real open/via; ln -sf ../open/via hooks/dns": "open is writable",

		"chown 1234 hooks/dns":           "hooks/dns belongs to user 1234",
		"chown 1234 hooks":               "hooks belongs to user 1234",
		link + "chown 1234 other/real":   "real belongs to user 1234",
		link + "chown -h 1234 hooks/dns": "hooks/dns belongs to user 1234",
	} {
		t.Run("", func(t *testing.T) {
			if strings.Contains(change, "chown") {
				testenv.NeedRoot(t)
			}
			d := newDir(t, "#!/bin/sh\necho ran", change)
			run, mayRun := d.Run(t.Context(), "dns", []string{"a"}), want == ""
			if !strings.Contains(run.Error, want) || (run.Output == "ran\n") != mayRun || slices.Contains(d.Names(), "dns") != mayRun {
				t.Errorf("after %q: got %+v and the names %q, want the error %q", change, run, d.Names(), want)
			}
		})
	}
}

func TestNamesStayInTheDirectory(t *testing.T) {
	d := newDir(t, "#!/bin/sh\necho ran", "cp -p hooks/dns other; cp -p hooks/dns hooks/dns.bak")
	for _, name := range []string{"../other/dns", "./dns", "dns.bak", ""} {
		if run := d.Run(t.Context(), name, []string{"a"}); run.Output != "" || !strings.Contains(run.Error, "invalid name") {
			t.Errorf("%q: got %+v, want a refusal", name, run)
		}
	}
	if got := d.Names(); !slices.Equal(got, []string{"dns"}) {
		t.Errorf("got the names %q, want dns", got)
	}
}

func TestResults(t *testing.T) {
	t.Setenv("SECRET", "of the daemon")
	for _, tc := range []struct{ script, output, err string }{
		{"#!/bin/sh\necho $# $1 $2 $PWD $SECRET; cat", "2 a b /\n", ""},
		{"#!/bin/sh\necho note >&2", "note\n", ""},
		{"#!/bin/sh\necho out; exit 1", "out\n", "exit status 1"},
		{"#!/bin/sh\nseq 100000 >&2; echo refused >&2; exit 3", "100000\nrefused\n", "99999 100000 refused"},
		{"echo no interpreter", "", "as in #!/bin/sh)"},
		{"#!/no/such/shell", "", "as in #!/bin/sh)"},
	} {
		run := newDir(t, tc.script, "").Run(t.Context(), "dns", []string{"a", "b"})
		isBounded := len(run.Output) <= outputSize && len(run.Error) < 2*stderrSize
		if !isBounded || !strings.HasSuffix(run.Output, tc.output) || !strings.HasSuffix(run.Error, tc.err) || (run.Error == "") != (tc.err == "") {
			t.Errorf("%q: got %.200q and the error %q, want %q and %q", tc.script, run.Output, run.Error, tc.output, tc.err)
		}
	}
}

func TestNoProcessOutlivesARun(t *testing.T) {
	const child = "#!/bin/sh\ntrap '' TERM; exec 3>\"$1\"; sleep 600 &\n"
	for name, tc := range map[string]struct{ script, want string }{
		"deposed while it hangs": {child + "echo >&3; wait", "killed: deposed"},
		"exits before its child": {child, ""},
	} {
		t.Run(name, func(t *testing.T) {
			// The pipe ends once every process of the hook has gone.
			fifo := filepath.Join(t.TempDir(), "fifo")
			if err := syscall.Mkfifo(fifo, 0o600); err != nil {
				t.Fatal(err)
			}
			d := newDir(t, tc.script, "")
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			result := make(chan string, 1)
			go func() { result <- d.Run(ctx, "dns", []string{fifo}).Error }()

			pipe, err := os.Open(fifo)
			if err != nil {
				t.Fatal(err)
			}
			defer pipe.Close()
			_ = pipe.SetReadDeadline(time.Now().Add(time.Minute))
			if n, _ := pipe.Read(make([]byte, 1)); n > 0 {
				cancel(errors.New("deposed"))
			}
			if _, err := io.ReadAll(pipe); err != nil {
				t.Errorf("a process of the hook is left: %v", err)
			}
			if got := <-result; got != tc.want {
				t.Errorf("got the error %q, want %q", got, tc.want)
			}
		})
	}
}
