package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// release is the result of `make packages`.
type release struct {
	files   fs.FS
	version string // as its daemon reports it
}

// buildRelease builds this machine's CLI, and the packages for the architectures.
func buildRelease(ctx context.Context, architectures, formats []string) (release, error) {
	args := []string{"--silent", "cli"}
	if len(architectures) > 0 {
		args = append(args, "packages", "PLATFORMS=linux/"+strings.Join(architectures, ",linux/"), "FORMATS="+strings.Join(formats, ","))
	}
	cmd := exec.CommandContext(ctx, "make", args...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, exitTimeout
	if out, err := cmd.CombinedOutput(); err != nil {
		return release{}, fmt.Errorf("`make %s` failed: %w\n%s", strings.Join(args, " "), err, out)
	}
	if len(architectures) == 0 {
		return release{}, nil
	}

	version, err := exec.Command("bin/packages", "-version").Output()
	return release{os.DirFS("dist"), strings.TrimSpace(string(version))}, err
}

// install sends a host its package, and runs install.sh.
func (in installer) install(ctx context.Context, h host, r release) error {
	in.say("%s: installing heddle %s", h.target, r.version)
	names, _ := fs.Glob(r.files, "heddle_*_linux_"+h.arch+"."+h.format)
	if len(names) != 1 {
		return fmt.Errorf("dist has %d %s packages for %s instead of one; do not change it during a run", len(names), h.format, h.arch)
	}
	content, err := fs.ReadFile(r.files, names[0])
	sums, sumsErr := fs.ReadFile(r.files, "SHA256SUMS")
	script, scriptErr := fs.ReadFile(r.files, "install.sh")
	if err := errors.Join(err, sumsErr, scriptErr); err != nil {
		return err
	}

	// Minimal hosts lack tar, so dd splits the input into the three files.
	// The loop survives a lost connection, which therefore does not interrupt the package manager.
	const remote = `dir=$(mktemp -d); trap 'rm -rf "$dir"' EXIT; cd "$dir"; ` +
		`dd bs=1 count=%d of=install.sh 2>log; dd bs=1 count=%d of=SHA256SUMS 2>log; cat >%s; ` +
		`{ HEDDLE_RELEASES=. sh install.sh 2>&1 && : >succeeded; } | { trap '' PIPE; while read -r line; do case $line in ` +
		`"heddle: waiting"*) echo "` + progressMark + `${line#heddle: }" >&2 || true ;; *) printf '%%s\n' "$line" || true ;; esac; done >log; }; ` +
		`[ -e succeeded ] || { cat log >&2; exit 1; }`
	input := bytes.NewReader(bytes.Join([][]byte{script, sums, content}, nil))
	if _, err := in.asRoot(ctx, h.target, fmt.Sprintf(remote, len(script), len(sums), quote(names[0])), input); err != nil {
		return fmt.Errorf("%s: the installation failed: %w", h.target, err)
	}
	return nil
}
