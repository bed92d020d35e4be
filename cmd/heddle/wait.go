package main

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

const progressDelay = time.Second // operations that take longer show progress

// waiter shows on a terminal what a slow operation is waiting for. If the terminal supports it, the
// waiter reuses one line and clears it at the end.
type waiter struct {
	out   io.Writer
	clear string // sequence that clears the line; "" on a dumb terminal
	end   string // line terminator
	timer *time.Timer

	mu      sync.Mutex
	what    string
	visible bool // progressDelay has passed
	done    bool
}

func (c *cli) startWaiter() *waiter {
	w := &waiter{out: c.err, clear: "\r\x1b[K", what: "the daemon"}
	switch {
	case !isTerminal(c.err):
		w.out = io.Discard
	case !c.interpretsEscapes(c.err):
		w.clear = ""
		w.end = "\n"
	}

	w.timer = time.AfterFunc(progressDelay, w.begin)
	return w
}

// begin is called after progressDelay.
func (w *waiter) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.visible = true
	w.show()
}

// update sets what the operation is waiting for. It is safe for concurrent use.
func (w *waiter) update(what string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	what = printable(what)
	if w.what == what {
		return
	}
	w.what = what
	if w.visible {
		w.show()
	}
}

// show prints the line. The caller must hold w.mu.
func (w *waiter) show() {
	if !w.done {
		fmt.Fprintf(w.out, "%swaiting for %s …%s", w.clear, printable(w.what), w.end)
	}
}

func (w *waiter) stop() {
	w.timer.Stop()
	w.mu.Lock()
	defer w.mu.Unlock()

	w.done = true
	if w.visible {
		fmt.Fprint(w.out, w.clear)
	}
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}
