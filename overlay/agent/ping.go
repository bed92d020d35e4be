package agent

import "context"

// Ping returns once the event loop has handled a call or has stopped, or when ctx is done.
func (a *Agent) Ping(ctx context.Context) { _ = a.do(ctx, func(*state) {}) }
