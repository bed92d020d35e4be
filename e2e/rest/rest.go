//go:build linux

// Package rest is a JSON client for HTTP servers on Unix sockets.
package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
)

// Client sends requests to one socket. It is safe for concurrent use.
type Client struct{ http *http.Client }

// NewClient returns a client for socket. If keep is set, it reuses connections until Close;
// otherwise it opens one per request.
func NewClient(socket string, keep bool) *Client {
	return &Client{
		&http.Client{
			Transport: &http.Transport{
				DisableKeepAlives: !keep,
				DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
					var d net.Dialer
					return d.DialContext(ctx, "unix", socket)
				},
			},
		},
	}
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Call sends body as JSON and returns the response. For a streaming response it returns the last
// value.
func (c *Client) Call(ctx context.Context, method, path string, body any) (json.RawMessage, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	return c.Send(ctx, method, path, "application/json", bytes.NewReader(b))
}

// Send is like Call for a body of any content type.
func (c *Client) Send(
	ctx context.Context, method, path, contentType string, body io.Reader,
) (json.RawMessage, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://host"+path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", contentType)
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var last json.RawMessage
	for d := json.NewDecoder(resp.Body); d.More(); {
		if err := d.Decode(&last); err != nil {
			return nil, err
		}
	}
	if resp.StatusCode >= 300 {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, last)
	}
	return last, nil
}

// Get decodes the response to a GET request into v.
func (c *Client) Get(ctx context.Context, path string, v any) error {
	b, err := c.Call(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, v)
}
