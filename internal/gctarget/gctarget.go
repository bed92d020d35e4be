// Package gctarget makes the garbage collector run earlier when the heap is large.
//
// By default, Go lets the heap grow to twice its live size. That is cheap for a small daemon, and
// keeps its collections rare, but a node of a large network would hold over 100 MiB of garbage.
package gctarget

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	defaultPercent = 100
	minPercent     = 40
	percentStep    = 10 // each change stops the world
	// headroom is how much garbage is allowed between those two limits, in bytes.
	headroom = 32 << 20
)

// Run adjusts the collector after each collection until ctx is done. It does nothing if GOGC is set.
func Run(ctx context.Context) error {
	if os.Getenv("GOGC") != "" {
		return nil
	}
	defer debug.SetGCPercent(defaultPercent)

	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	current := defaultPercent
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-nextCollection():
		}

		metrics.Read(live)
		if next := percentFor(live[0].Value.Uint64()); next != current {
			current = next
			debug.SetGCPercent(current)
		}
	}
}

// percentFor returns the value of GOGC for a live heap of the given size, in bytes.
func percentFor(live uint64) int {
	percent := int(min(100*headroom/max(live, 1), defaultPercent))
	return max(percent-percent%percentStep, minPercent)
}

// nextCollection returns a channel that is closed after the next collection.
func nextCollection() <-chan struct{} {
	done := make(chan struct{})
	// An object with a pointer is never allocated together with others, which could keep it alive.
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, done)
	return done
}
