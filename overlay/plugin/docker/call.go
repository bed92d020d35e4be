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
	activateTimeout = 10 * time.Second // for a plugin's handshake
	callTimeout     = 30 * time.Second // for any other call, as in Docker
	backoffTime     = 30 * time.Second // how long calls fail fast after a timeout
)

// pluginError means that a third-party plugin is unavailable, rather than heddle or a manager.
type pluginError struct{ error }

func (e pluginError) Unwrap() error { return e.error }

func errPluginUnavailable(format string, args ...any) error {
	return pluginError{overlay.Errorf(overlay.Unavailable, format, args...)}
}

// circuitBreaker tracks plugins that recently timed out, so that later calls fail without waiting.
type circuitBreaker struct {
	mu         sync.Mutex
	timedOutAt map[string]time.Time // by plugin name
}

// check returns an error if the plugin timed out within the last backoffTime.
func (b *circuitBreaker) check(name string) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	remaining := backoffTime - time.Since(b.timedOutAt[name])
	if remaining <= 0 {
		return nil
	}
	return errPluginUnavailable(
		"plugin %s recently timed out and will be retried in %s; check its log or restart it",
		name, remaining.Round(time.Second))
}

// record records whether the latest call to a plugin timed out.
func (b *circuitBreaker) record(name string, timedOut bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.timedOutAt, name)
	if timedOut {
		b.timedOutAt[name] = time.Now()
	}
}

// call calls a plugin method with a timeout. The plugin's errors are returned as a single line.
func (p *Plugin) call(ctx context.Context, method string, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.exchange(ctx, method, request, response)
}

// create calls a plugin method that creates a resource. If the call succeeds after the caller has
// stopped waiting, create passes the result to undo.
func create[R any](
	ctx context.Context, p *Plugin, method string, request any, undo func(R),
) (result R, err error) {
	type outcome struct {
		result R
		err    error
	}
	done := make(chan outcome)
	abandoned := make(chan struct{})
	defer close(abandoned)

	go func() {
		lateCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.timeout+backoffTime)
		defer cancel()

		var o outcome
		var response any = &o.result
		if _, empty := response.(*struct{}); empty {
			response = nil
		}
		o.err = p.exchange(lateCtx, method, request, response)

		select {
		case done <- o:
		case <-abandoned:
			if o.err == nil {
				undo(o.result)
			}
		}
	}()

	timer := time.NewTimer(p.timeout)
	defer timer.Stop()
	select {
	case o := <-done:
		return o.result, o.err
	case <-ctx.Done():
		return result, p.errNoResponse(method, ctx.Err())
	case <-timer.C:
		p.breaker.record(p.Name, true)
		return result, p.errNoResponse(method, context.DeadlineExceeded)
	}
}

func (p *Plugin) errNoResponse(method string, err error) error {
	return errPluginUnavailable(
		"plugin %s did not respond to %s: %w; check that it is running", p.Name, method, err)
}

// exchange sends one request and decodes the response.
func (p *Plugin) exchange(ctx context.Context, method string, request, response any) error {
	if err := p.breaker.check(p.Name); err != nil {
		return err
	}

	var body bytes.Buffer
	if request != nil {
		if err := json.NewEncoder(&body).Encode(request); err != nil {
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
	urlErr, isURLError := errors.AsType[*url.Error](err)
	if !errors.Is(err, context.Canceled) {
		p.breaker.record(p.Name, isURLError && urlErr.Timeout())
	}
	if isURLError {
		err = urlErr.Err
	}
	if err != nil {
		return p.errRequestFailed(method, err)
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if err != nil {
		return errPluginUnavailable("failed to read the response of plugin %s to %s: %w",
			p.Name, method, err)
	}
	return p.decodeResponse(method, resp, b, response)
}

// errRequestFailed explains an error of the HTTP client.
func (p *Plugin) errRequestFailed(method string, err error) error {
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
		return errPluginUnavailable(
			"failed to verify the certificate of plugin %s against %s: %w; renew it, or set CAFile in the plugin's JSON file to the CA that signed it",
			p.Name, cmp.Or(p.caFile, "the system CAs"), err)
	}
	return p.errNoResponse(method, err)
}

// decodeResponse decodes a plugin's response. Network drivers report errors in Err, and IPAM
// drivers in Error.
func (p *Plugin) decodeResponse(method string, resp *http.Response, body []byte, response any) error {
	var failure struct{ Err, Error string }
	decodeErr := json.Unmarshal(body, &failure)
	reason := cmp.Or(failure.Err, failure.Error)
	if reason == "" && resp.StatusCode != http.StatusOK {
		reason = resp.Status + " " + string(body)
	}
	if reason != "" {
		oneLine := strings.Join(strings.Fields(reason), " ")
		return overlay.Errorf(overlay.Unsupported, "plugin %s rejected %s: %.300s", p.Name, method, oneLine)
	}

	if response == nil {
		return nil
	}
	if decodeErr == nil {
		decodeErr = json.Unmarshal(body, response)
	}
	if decodeErr != nil {
		return overlay.Errorf(overlay.Internal,
			"invalid response from plugin %s to %s: %w", p.Name, method, decodeErr)
	}
	return nil
}
