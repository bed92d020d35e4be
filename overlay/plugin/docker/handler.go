package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Handler serves both protocols.
func (d *Driver) Handler() http.Handler {
	mux := http.NewServeMux()
	handleStatic(mux)
	mux.HandleFunc("POST /Plugin.Activate", d.activate)
	handle(d, mux, "NetworkDriver.CreateNetwork", d.createNetwork)
	handle(d, mux, "NetworkDriver.DeleteNetwork", d.deleteNetwork)
	handle(d, mux, "NetworkDriver.CreateEndpoint", d.admitAndCreateEndpoint)
	handle(d, mux, "NetworkDriver.DeleteEndpoint", d.deleteEndpoint)
	handle(d, mux, "NetworkDriver.Join", d.notingFailure(d.join))
	handle(d, mux, "NetworkDriver.Leave", d.leave)
	handle(d, mux, "NetworkDriver.ProgramExternalConnectivity", d.notingFailure(d.publish))
	handle(d, mux, "NetworkDriver.RevokeExternalConnectivity", d.unpublish)
	handle(d, mux, "IpamDriver.RequestPool", d.requestPool)
	handle(d, mux, "IpamDriver.ReleasePool", d.releasePool)
	handle(d, mux, "IpamDriver.RequestAddress", d.requestAddress)
	handle(d, mux, "IpamDriver.ReleaseAddress", d.releaseAddress)
	return d.confirmingJoins(mux)
}

// activate is the first call of an engine that has started. After a crash, the engine goes on to
// release the addresses of the containers that were running, which form a batch of their own.
func (d *Driver) activate(w http.ResponseWriter, _ *http.Request) {
	d.endBatch()
	d.forgetUnjoined(func(string) bool { return true })
	d.forgetRepetitions()
	d.hooks.EngineCalled()
	writeReply(w, manifest)
}

// confirmingJoins watches for EndpointOperInfo, the engine's first call after it has completed a join. Until
// then, a reply may still be lost with this daemon, and the next one must know the join's network.
func (d *Driver) confirmingJoins(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/NetworkDriver.EndpointOperInfo" {
			request, _ := decode[endpointRequest](http.MaxBytesReader(w, r.Body, maxBody)) // a retry has no body
			d.forgetUnjoined(func(id string) bool { return id == request.EndpointID })
		}
		next.ServeHTTP(w, r)
	})
}

var manifest = map[string][]string{"Implements": {"NetworkDriver", "IpamDriver"}}

func writeError(w http.ResponseWriter, method string, err error) {
	w.Header().Set("Content-Type", mediaType)
	w.WriteHeader(http.StatusInternalServerError) // for some methods, the engine ignores Err if the status is 200
	writeReply(w, map[string]string{"Err": markedText(method, err)})
}

func writeReply(w http.ResponseWriter, reply any) {
	w.Header().Set("Content-Type", mediaType)
	_ = json.NewEncoder(w).Encode(reply) // fails only if the client has disconnected
}

// handleStatic registers the methods whose response does not depend on the request. Most of them
// are called without a body.
func handleStatic(mux *http.ServeMux) {
	replies := map[string]any{
		"NetworkDriver.GetCapabilities": map[string]string{
			"Scope": "local", "ConnectivityScope": "global",
		},
		"NetworkDriver.EndpointOperInfo": map[string]struct{}{"Value": {}},
		// These announce other engines, which heddle discovers itself.
		"NetworkDriver.DiscoverNew":    struct{}{},
		"NetworkDriver.DiscoverDelete": struct{}{},
		"IpamDriver.GetCapabilities": map[string]bool{
			"RequiresMACAddress": false, "RequiresRequestReplay": false,
		},
		"IpamDriver.GetDefaultAddressSpaces": map[string]string{
			"LocalDefaultAddressSpace": addressSpace, "GlobalDefaultAddressSpace": addressSpace,
		},
	}

	for method, reply := range replies {
		mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, _ *http.Request) { writeReply(w, reply) })
	}
}

// handle registers one method. The engine shows errors to the user, prefixed with the method name.
func handle[R any](
	d *Driver, mux *http.ServeMux, method string, handler func(context.Context, R) (any, error),
) {
	mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
		defer cancel()
		ctx = context.WithValue(ctx, swarmKey{}, r.Header.Get(swarmHeader) != "")

		start := time.Now()
		request, err := decode[R](http.MaxBytesReader(w, r.Body, maxBody))
		var reply any
		if err == nil {
			reply, err = handler(ctx, request)
		}
		if overlay.KindOf(err) == overlay.NotMember && slices.Contains(startMethods, method) {
			err = cmp.Or(d.node.CheckReady(), err)
		}

		d.log.Debug("handled Docker request", "method", method, "took", time.Since(start))
		if err != nil {
			d.log.Info("Docker request failed", "method", method, "err", err)
			if isEarly(err, d.hooks.EngineStart(ctx)) {
				err = earlyError{err}
			}
			d.hooks.EngineCalled()
			writeError(w, method, err)
			return
		}
		writeReply(w, reply)
	})
}

// decode parses a request. It ignores unknown fields, which newer engines may send. An empty body
// means that the engine is retrying an interrupted call, because it does not resend the body.
func decode[R any](body io.Reader) (request R, err error) {
	dec := json.NewDecoder(body)
	err = dec.Decode(&request)
	if errors.Is(err, io.EOF) {
		return request, overlay.Errorf(overlay.Unavailable,
			"heddle was unavailable during this request, and Docker retried it with an empty body; run the command again")
	}
	if err != nil {
		return request, overlay.Errorf(overlay.Invalid, "invalid request from Docker: %w", err)
	}

	if _, err := dec.Token(); err != io.EOF {
		return request, overlay.Errorf(overlay.Invalid, "invalid request from Docker: unexpected trailing data")
	}
	return request, nil
}
