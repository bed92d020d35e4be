package docker

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	helloTime = 10 * time.Second // that a plugin has to say what it is
	callTime  = 30 * time.Second // that it has for any other answer, as with Docker's engine
	hungTime  = 30 * time.Second // for which one that did not answer in time is not asked
)

// hung are plugins that have let somebody wait in vain, so that others need not.
type hung struct {
	mu    sync.Mutex
	since map[string]time.Time // by name
}

// refuse is an error for as long as a plugin is not to be asked.
func (h *hung) refuse(name string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	left := hungTime - time.Since(h.since[name])
	if left <= 0 {
		return nil
	}
	return overlay.Errorf(overlay.Unavailable, "the plugin %s hangs: it did not answer in time, and is asked again in %s; look at its log, or start it anew", name,
		left.Round(time.Second))
}

// note says whether a plugin has just hung.
func (h *hung) note(name string, is bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.since, name); is {
		h.since[name] = time.Now()
	}
}

// call asks the plugin. Its errors are passed on in one line.
func (p *Plugin) call(ctx context.Context, method string, ask, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, p.patience)
	defer cancel()
	return p.exchange(ctx, method, ask, answer)
}

// create asks the plugin for something that it makes. What it has made when nobody waits for it any
// more is undone.
func create[A any](
	ctx context.Context, p *Plugin, method string, ask any, undo func(A),
) (made A, err error) {
	type outcome struct {
		made A
		err  error
	}
	answered, gone := make(chan outcome), make(chan struct{})
	defer close(gone)
	go func() {
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.patience+hungTime)
		defer cancel()
		var o outcome
		var answer any = &o.made
		if _, nothing := answer.(*struct{}); nothing {
			answer = nil
		}
		o.err = p.exchange(late, method, ask, answer)
		select {
		case answered <- o:
		case <-gone:
			if o.err == nil {
				undo(o.made)
			}
		}
	}()
	patience := time.NewTimer(p.patience)
	defer patience.Stop()
	select {
	case o := <-answered:
		return o.made, o.err
	case <-ctx.Done():
		return made, p.silent(method, ctx.Err())
	case <-patience.C:
		p.hung.note(p.Name, true)
		return made, p.silent(method, context.DeadlineExceeded)
	}
}

func (p *Plugin) silent(method string, err error) error {
	return overlay.Errorf(overlay.Unavailable,
		"the plugin %s does not answer %s: %w; look whether it runs", p.Name, method, err)
}

// exchange is one request and its answer.
func (p *Plugin) exchange(ctx context.Context, method string, ask, answer any) error {
	if err := p.hung.refuse(p.Name); err != nil {
		return err
	}
	var body bytes.Buffer
	if ask != nil {
		if err := json.NewEncoder(&body).Encode(ask); err != nil {
			return err
		}
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, p.url+"/"+method, &body)
	if err != nil {
		return err
	}
	r.Header.Set("Accept", mediaType)
	r.Header.Set("Content-Type", mediaType)
	resp, err := p.http.Do(r)
	u, failed := errors.AsType[*url.Error](err)
	if !errors.Is(err, context.Canceled) {
		p.hung.note(p.Name, failed && u.Timeout())
	}
	if err != nil {
		if failed {
			err = u.Err
		}
		if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
			return overlay.Errorf(overlay.Unavailable,
				"the plugin %s shows a certificate that does not pass by %s: %w; renew it, or name the CA that signed it as CAFile in the plugin's JSON file",
				p.Name, cmp.Or(p.ca, "the host's own CAs"), err)
		}
		return p.silent(method, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if err != nil {
		return overlay.Errorf(overlay.Unavailable, "the plugin %s breaks off its answer to %s: %w",
			p.Name, method, err)
	}
	return p.understand(method, resp, b, answer)
}

// understand reads an answer. Network drivers say in Err why they refuse, IPAM drivers in Error.
func (p *Plugin) understand(method string, resp *http.Response, b []byte, answer any) error {
	var refused struct{ Err, Error string }
	malformed := json.Unmarshal(b, &refused)
	why := cmp.Or(refused.Err, refused.Error)
	switch {
	case why != "":
	case resp.StatusCode != http.StatusOK:
		why = resp.Status + " " + string(b)
	case malformed == nil && answer != nil:
		malformed = json.Unmarshal(b, answer)
	}
	if why != "" {
		return overlay.Errorf(overlay.Unsupported, "the plugin %s refuses %s: %.300s", p.Name,
			method, strings.Join(strings.Fields(why), " "))
	}
	if malformed != nil && answer != nil {
		return overlay.Errorf(overlay.Internal,
			"the plugin %s gives no answer to %s that can be read: %w", p.Name, method, malformed)
	}
	return nil
}
