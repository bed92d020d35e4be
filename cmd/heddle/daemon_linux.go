//go:build !client

package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/heddle-net/heddle/daemon"
	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// checkCanRunDaemon returns an error if the process lacks the daemon's privileges. Call it before
// reading any file.
func checkCanRunDaemon() error { return daemon.Privileged() }

func runDaemon(ctx context.Context, cfg config.Config, log *slog.Logger) error {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // outlive the reader of the log
	log = slog.New(journal.New(journal.DefaultCapacity).Handler(log.Handler()))
	err := daemon.Run(ctx, cfg, thisVersion().Version, log)
	if _, failedToStart := errors.AsType[daemon.StartError](err); failedToStart {
		refuseDocker(ctx, cfg, err, log)
	}
	return err
}

// refuseDocker keeps Docker from waiting for a daemon that cannot start, if systemd or OpenRC will run it again.
func refuseDocker(ctx context.Context, cfg config.Config, cause error, log *slog.Logger) {
	if os.Getenv("NOTIFY_SOCKET") != "" || os.Getenv("RC_SVCNAME") != "" {
		daemon.RefuseDocker(ctx, cfg.DockerPlugin, cause, log)
	}
}

// diagnoseHost runs the checks that work without a daemon. reason is why the daemon is
// unreachable.
func diagnoseHost(reason string) (overlay.Diagnosis, error) {
	return doctor.ExamineHost(thisVersion().Version, config.Default().DataDir, reason)
}
