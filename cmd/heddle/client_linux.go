//go:build client

package main

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/heddle-net/heddle/internal/daemon/config"
	"github.com/heddle-net/heddle/overlay"
)

// The client is heddle without the daemon's packages, whose start each command would wait for.
// Where it needs one of them the whole program takes its place and begins the command anew: these
// functions must be called before anything is read from stdin or printed.

func mayRun() error                                                { return execWhole() }
func runDaemon(context.Context, config.Config, *slog.Logger) error { return execWhole() }
func runWireGuard(context.Context, *slog.Logger) error             { return execWhole() }

func examineHost(string) (overlay.Diagnosis, error) { return overlay.Diagnosis{}, execWhole() }

// wholeProgram is where `make install` puts it, from the client's directory.
const wholeProgram = "../libexec/heddle/heddle"

// execWhole returns only when it fails.
func execWhole() error {
	self, err := os.Executable()
	if err != nil {
		return overlay.Errorf(overlay.Internal, "find heddle's daemon: %w; mount /proc", err)
	}
	whole := filepath.Join(filepath.Dir(self), wholeProgram)
	return overlay.Errorf(overlay.Unavailable, "start %s, which has heddle's daemon: %w; install heddle again, or copy that file too", whole,
		syscall.Exec(whole, os.Args, os.Environ()))
}
