//go:build client

package main

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/overlay"
)

// The client build omits the daemon's packages, whose initialization would slow down every command.
// When a command needs them, the client execs the full binary, which starts the command again.
// These functions must therefore be called before anything is read from stdin or printed.

func checkCanRunDaemon() error                                         { return execFull() }
func refuseDocker(context.Context, config.Config, error, *slog.Logger) {}

func runDaemon(context.Context, config.Config, *slog.Logger) error { return execFull() }
func runWireGuard(context.Context, *slog.Logger) error             { return execFull() }

func diagnoseHost(string) (overlay.Diagnosis, error) { return overlay.Diagnosis{}, execFull() }

// fullBinary is where `make install` puts the full binary, relative to the client's directory.
const fullBinary = "../libexec/heddle/heddle"

// execFull replaces this process with the full binary. It returns only on failure.
func execFull() error {
	self, err := os.Executable()
	if err != nil {
		return overlay.Errorf(overlay.Internal, "failed to locate the daemon binary: %w; check that /proc is mounted", err)
	}

	binary := filepath.Join(filepath.Dir(self), fullBinary)
	err = syscall.Exec(binary, os.Args, os.Environ())
	return overlay.Errorf(overlay.Unavailable,
		"failed to start the daemon binary %s: %w; reinstall heddle, or copy that file too", binary, err)
}
