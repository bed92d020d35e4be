package containerengine

import (
	"cmp"
	"context"
	"errors"
	"os/exec"
	"sync"
	"time"
)

// presence is what the attempts to connect have shown of the engine. It is safe for concurrent use.
type presence struct {
	mu          sync.Mutex
	silentSince time.Time // of the first unanswered request, or zero
	absentSince time.Time // or zero
}

func (p *presence) asking() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silentSince = cmp.Or(p.silentSince, time.Now())
}

func (p *presence) answered(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !errors.Is(err, context.DeadlineExceeded) {
		p.silentSince = time.Time{}
	}
	if errors.Is(err, ErrAbsent) {
		p.absentSince = cmp.Or(p.absentSince, time.Now())
	} else {
		p.absentSince = time.Time{}
	}
}

// isSilent reports whether the engine leaves requests waiting, as Docker does until it has started its
// containers at boot.
func (p *presence) isSilent() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.silentSince.IsZero() && time.Since(p.silentSince) > time.Second
}

// stoppedAt returns since when no engine has been listening, or zero.
func (p *presence) stoppedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.absentSince
}

// HasListed reports whether the running engine has listed its containers. Docker does not before it has
// restored them.
func (f *Follower) HasListed() bool {
	_, isFilled := f.inventory.known()
	return isFilled
}

// IsDockerInstalled reports whether the host has Docker Engine, running or not.
func IsDockerInstalled() bool {
	for _, program := range []string{"dockerd", "/snap/docker/current/bin/dockerd"} {
		if _, err := exec.LookPath(program); err == nil {
			return true
		}
	}
	return false
}
