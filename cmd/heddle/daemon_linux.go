//go:build !client

package main

import (
	"context"
	"log/slog"

	"github.com/heddle-net/heddle/internal/daemon"
	"github.com/heddle-net/heddle/internal/daemon/config"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// mayRun refuses where the daemon can't work, before it reads anything.
func mayRun() error { return daemon.Privileged() }

func runDaemon(ctx context.Context, cfg config.Config, log *slog.Logger) error {
	log = slog.New(journal.New(journal.Kept).Handler(log.Handler()))
	return daemon.Run(ctx, cfg, thisVersion().Version, log)
}

// examineHost is what can be said of a host without its daemon, and why that is.
func examineHost(why string) (overlay.Diagnosis, error) {
	return doctor.ExamineHost(thisVersion().Version, config.Default().DataDir, why)
}
