//go:build linux

package released

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrNoHistory means that the repository lacks a commit, as a shallow clone does.
var ErrNoHistory = errors.New("the commit is not in this repository; run `git fetch --unshallow`")

// Binary returns the path of the latest release's heddle binary, which is alone in its directory.
func Binary(ctx context.Context) (string, error) { return Build(ctx, Commit) }

// Build returns the path of a commit's heddle binary, which is alone in its directory. It compiles
// each commit once and keeps the result under bin/, where `make clean` removes it. Only the generator
// of archives needs a commit other than the release.
func Build(ctx context.Context, commit string) (string, error) {
	if exec.CommandContext(ctx, "git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		return "", fmt.Errorf("%s: %w", commit, ErrNoHistory)
	}
	top, err := exec.CommandContext(ctx, "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return "", fmt.Errorf("failed to find the repository: %w", err)
	}
	root := strings.TrimSpace(string(top))
	dir := filepath.Join(root, "bin", "released", commit)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}

	// Parallel tests, also of other packages, wait for the first one's build.
	lock, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", fmt.Errorf("failed to lock %s: %w", dir, err)
	}

	binary := filepath.Join(dir, "heddle")
	if _, err := os.Stat(binary); err == nil {
		return binary, nil
	}
	return binary, compile(ctx, root, commit, binary)
}

func compile(ctx context.Context, repository, commit, binary string) error {
	src, err := os.MkdirTemp("", "heddle-released")
	if err != nil {
		return err
	}
	defer os.RemoveAll(src)

	// The final rename keeps an interrupted build from leaving half a binary.
	const script = `git archive "$1" | tar -x -C "$2"
		cd "$2"
		CGO_ENABLED=0 go build -trimpath -tags hashicorpmetrics -ldflags "-s -w -X main.version=$3" -o "$4.new" ./cmd/heddle
		mv "$4.new" "$4"`
	cmd := exec.CommandContext(ctx, "sh", "-ec", script, "sh", commit, src, commit[:7], binary)
	cmd.Dir = repository
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("failed to build commit %s: %w\n%s", commit, err, out)
	}
	return nil
}
