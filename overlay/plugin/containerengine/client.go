package containerengine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Client is a client of the HTTP API of Docker 20.10 or later, or of Podman's compatible API, over
// a Unix socket. It is safe for concurrent use.
type Client struct {
	Socket string // path of the socket
	http   http.Client

	isPinned atomic.Bool // requests ask for newestMinor, because the engine's own API is newer
}

// newestMinor is the newest API version that the client is written for. Later ones drop fields that it
// reads, such as a container's static MAC address.
const newestMinor = 51

const pingPath = "/_ping"

// NewClient returns a client of the engine at a Unix socket. It does not connect.
func NewClient(socket string) *Client { return newClient(socket, httpjson.Unix(socket)) }

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func newClient(socket string, dial dialFunc) *Client {
	c := &Client{Socket: socket}
	c.http.Transport = &http.Transport{
		DialContext:         dial,
		MaxIdleConnsPerHost: maxInspections,
		// Close idle connections, so that a socket-activated engine can exit.
		IdleConnTimeout: 10 * time.Second,
	}
	return c
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Version identifies an engine.
type Version struct {
	API    string // the newest supported API version, such as 1.41
	Podman bool
}

// minor returns the minor number of the API version.
func (v Version) minor() (int, error) { return strconv.Atoi(strings.TrimPrefix(v.API, "1.")) }

// Version returns the engine's type and API version. It reads the headers of a ping, because Podman
// takes seconds to answer /version. It also selects the API version of later requests.
func (c *Client) Version(ctx context.Context) (Version, error) {
	resp, err := c.do(ctx, http.MethodGet, pingPath, nil)
	if err != nil {
		return Version{}, err
	}
	defer resp.Body.Close()

	v := Version{
		API:    resp.Header.Get("Api-Version"),
		Podman: resp.Header.Get("Libpod-Api-Version") != "",
	}
	if v.API == "" {
		return v, overlay.Errorf(overlay.Unsupported,
			"the server at %s is not a container engine; set the engine's socket in heddle.toml", c.Socket)
	}
	return v, c.negotiate(ctx, v)
}

// negotiate pins requests to newestMinor if the engine is newer, unless it no longer serves that version.
func (c *Client) negotiate(ctx context.Context, v Version) error {
	if minor, _ := v.minor(); minor <= newestMinor {
		c.isPinned.Store(false)
		return nil
	}

	err := c.call(ctx, http.MethodGet, pinned(pingPath), nil, nil)
	if err != nil && overlay.KindOf(err) == overlay.Unavailable {
		return err
	}
	c.isPinned.Store(err == nil)
	return nil
}

func pinned(path string) string { return fmt.Sprintf("/v1.%d%s", newestMinor, path) }

// Event is a change to one of the engine's networks or containers.
type Event struct {
	Type   string // "container" or "network"
	Action string
	Actor  struct {
		ID         string
		Attributes map[string]string
	}
	HealthStatus string // set only by Podman; Docker appends it to Action
}

// container returns the ID of the container that the event concerns, or "".
func (e Event) container() string {
	if e.Type != "network" {
		return e.Actor.ID
	}

	// The actor of a connection is the network in Docker, but the container in Podman.
	if e.Action == "connect" || e.Action == "disconnect" {
		return cmp.Or(e.Actor.Attributes["container"], e.Actor.ID)
	}
	return ""
}

// Watch calls changed once at the start with the zero Event, and then whenever a network or container
// is created, removed, connected, disconnected, started, signaled, paused, stopped, updated or renamed,
// or its health changes. It returns when the engine stops or ctx is done.
func (c *Client) Watch(ctx context.Context, changed func(Event)) error {
	filter := `{"type":["network","container"],"event":` +
		`["create","connect","disconnect","destroy","remove","rename","start","die",` +
		`"stop","update","kill","pause","unpause","health_status"]}`
	resp, err := c.do(ctx, http.MethodGet, "/events?filters="+url.QueryEscape(filter), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	changed(Event{})
	dec := json.NewDecoder(resp.Body)
	for {
		var event Event
		if err := dec.Decode(&event); err != nil {
			return overlay.Errorf(overlay.Unavailable,
				"the event stream of the container engine at %s ended: %w", c.Socket, err)
		}
		changed(event)
	}
}

// call sends a request, and decodes the response into reply unless that is nil.
func (c *Client) call(ctx context.Context, method, path string, body, reply any) error {
	resp, err := c.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if reply == nil {
		return nil
	}
	if err := json.NewDecoder(resp.Body).Decode(reply); err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"invalid response from the container engine at %s: %w", c.Socket, err)
	}
	return nil
}

// maxErrorBody limits how much of an error response is read.
const maxErrorBody = 64 << 10

// do sends a request. Without an API version in the path, an engine uses its newest one.
func (c *Client) do(ctx context.Context, method, path string, body any) (*http.Response, error) {
	if c.isPinned.Load() && !strings.HasSuffix(path, pingPath) {
		path = pinned(path)
	}

	var b bytes.Buffer
	mediaType := "application/json"
	if tar, ok := body.(archive); ok {
		b = *bytes.NewBuffer(tar)
		mediaType = "application/x-tar"
	} else if body != nil {
		if err := json.NewEncoder(&b).Encode(body); err != nil {
			return nil, overlay.Errorf(overlay.Internal,
				"failed to encode a request to the container engine: %w", err)
		}
	}

	req, err := http.NewRequestWithContext(ctx, method, "http://engine"+path, &b)
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "%w", err)
	}
	req.Header.Set("Content-Type", mediaType)

	resp, err := c.http.Do(req)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil, fmt.Errorf("%w at %s", ErrAbsent, c.Socket)
	}
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "request to the container engine at %s failed: %w",
			c.Socket, err)
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		defer resp.Body.Close()
		return nil, errorFrom(resp)
	}
	return resp, nil
}

// errorKinds holds the kinds of the engine's errors, by HTTP status. Any other is Unavailable.
var errorKinds = map[int]overlay.Kind{
	http.StatusBadRequest: overlay.Invalid,
	http.StatusForbidden:  overlay.InUse,
	http.StatusNotFound:   overlay.NotFound,
	http.StatusConflict:   overlay.Exists,
}

// errorFrom returns the error in a response, as a single line.
func errorFrom(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	var apiErr struct{ Message string }
	if json.Unmarshal(body, &apiErr) != nil || apiErr.Message == "" {
		apiErr.Message = resp.Status
	}

	kind := cmp.Or(errorKinds[resp.StatusCode], overlay.Unavailable)
	message := strings.ReplaceAll(strings.TrimSpace(apiErr.Message), "\n", "; ")
	return overlay.Errorf(kind, "%w: %s", errResponse, message)
}

// errResponse is the cause of every error that the engine itself has returned.
var errResponse = errors.New("container engine error")

// ErrAbsent means that no engine is listening on the socket.
var ErrAbsent = overlay.Errorf(overlay.Unavailable, "no container engine is listening")
