package probes

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
)

func TestCheckThatCannotRunKeepsTheHealth(t *testing.T) {
	for _, cause := range []error{syscall.EMFILE, syscall.ENOBUFS, syscall.EAGAIN, syscall.EADDRNOTAVAIL, shortage.ErrConntrack} {
		for _, published := range []string{"healthy", "starting", "unhealthy: refused"} {
			synctest.Test(t, func(t *testing.T) {
				h := Health{Changed: func(context.Context, overlay.EndpointID) {}, Log: slog.New(slog.DiscardHandler)}
				h.Probe = func(context.Context, datapath.NS, overlay.Health, netip.AddrPort) error {
					return fmt.Errorf("failed to connect: %w", cause)
				}

				e, checks := Endpoint{ID: "e", Published: published}, []overlay.Health{tcp}
				h.Set(t.Context(), e, checks)
				time.Sleep(time.Minute)
				if got, _ := h.Set(t.Context(), e, checks); got != published {
					t.Errorf("%v: the health is %q, want %q", cause, got, published)
				}
			})
		}
	}
}
