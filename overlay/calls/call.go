package calls

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Who is the minimum privilege that a call requires.
type Who string

const (
	User     Who = "user"     // anyone who can open the daemon's socket
	Member   Who = "member"   // any node in the cluster
	Operator Who = "operator" // a manager, acting for a user on its host
	Leaver   Who = "leaver"   // also a former member, whose first leave response may be lost
	Joiner   Who = "joiner"   // a joining node, on heddle-join/1 or forwarded by a manager
)

// Where selects the node that serves a call. Other nodes forward the request to it.
type Where string

const (
	Here Where = "here" // the node that receives the request
	// Fresh is a read that the leader serves from current state. With View.Stale, any manager serves it.
	Fresh  Where = "fresh"
	Leader Where = "leader" // a change, which the leader makes
)

// About is the metadata of a call, without its request and response types.
type About struct {
	Who          Who
	Where        Where
	Method, Path string   // {ref} in the path is a name, ID or ID prefix
	Query        []string // names of the query parameters
	Does         string   // one-sentence summary
	Stream       bool     // the response streams progress, one line at a time
	Long         bool     // the request may be as large as the cluster state

	screen func(body []byte) error // refuses a request that is too costly to decode; may be nil
}

// Pattern returns the call's http.ServeMux pattern.
func (a About) Pattern() string { return a.Method + " " + a.Path }

// None is the type of an absent request or response body.
type None struct{}

// To holds the URL parameters of a request.
type To struct {
	Ref   string // the value of {ref}
	Query url.Values
}

// Flag reports whether the boolean query parameter is true.
func (t To) Flag(name string) bool {
	on, _ := strconv.ParseBool(t.Query.Get(name))
	return on
}

// Call is one operation of the HTTP API. In and Out are the JSON request and response, and B is the
// backend that implements it. The servers, the clients and the OpenAPI description are all derived
// from calls.
type Call[B, In, Out any] struct {
	About
	handler handlerFunc[B, In, Out]
	level   func(In) (level int, what string)
}

// On declares a call: the privilege that it requires, the node that serves it, its route, a summary for
// the API reference, and its handler. pattern has the form "METHOD PATH" or "METHOD PATH?NAME&NAME".
func On[B, In, Out any](
	who Who, where Where, pattern, summary string, handler handlerFunc[B, In, Out],
) *Call[B, In, Out] {
	return &Call[B, In, Out]{About: newAbout(who, where, pattern, summary), handler: handler}
}

func newAbout(who Who, where Where, pattern, summary string) About {
	method, target, _ := strings.Cut(pattern, " ")
	path, query, _ := strings.Cut(target, "?")
	names := strings.FieldsFunc(query, func(r rune) bool { return r == '&' })
	return About{Who: who, Where: where, Method: method, Path: path, Query: names, Does: summary}
}

// Streamed marks the call as streaming its progress.
func (c *Call[B, In, Out]) Streamed() *Call[B, In, Out] {
	c.Stream = true
	return c
}

// Lengthy allows the request to be as large as the cluster state.
func (c *Call[B, In, Out]) Lengthy() *Call[B, In, Out] {
	c.Long = true
	return c
}

// screened sets a check that runs before the request is decoded.
func (c *Call[B, In, Out]) screened(screen func(body []byte) error) *Call[B, In, Out] {
	c.screen = screen
	return c
}

// Needs sets a function that returns the feature level that a request requires, and the name of the
// operation for errors.
func (c *Call[B, In, Out]) Needs(level func(In) (level int, what string)) *Call[B, In, Out] {
	c.level = level
	return c
}

// Ask sends the request through client and returns the response.
func (c *Call[B, In, Out]) Ask(ctx context.Context, client Client, to To, in In) (out Out, err error) {
	if c.level != nil && client.Ready != nil {
		if err := client.Ready(c.level(in)); err != nil {
			return out, err
		}
	}
	err = client.roundTrip(ctx, &c.About, to, in, &out)
	if err == nil && client.Replied != nil {
		client.Replied(out)
	}
	return out, err
}

// By binds the call to the backend b.
func (c *Call[B, In, Out]) By(b B) Served {
	begin := func() (any, func(context.Context, To) (any, error)) {
		in := new(In)
		return in, func(ctx context.Context, to To) (any, error) { return c.handler(ctx, b, to, *in) }
	}
	return Served{About: &c.About, In: *new(In), Out: *new(Out), begin: begin}
}

// Client sends calls over a transport.
type Client struct {
	// Send sends a request. The caller closes the response body.
	Send func(ctx context.Context, method, target string, body []byte) (*http.Response, error)
	// Ready, if set, returns an error if the server may not support the feature level.
	Ready func(level int, what string) error
	// Waiting, if set, is called once for each step that a long operation waits on.
	Waiting func(what string)
	// Replied, if set, is called with the result of each call that succeeds.
	Replied func(result any)
}

func (c Client) roundTrip(ctx context.Context, call *About, to To, in, out any) (err error) {
	var body []byte
	if in != any(None{}) {
		if body, err = json.Marshal(in); err != nil {
			return overlay.Errorf(overlay.Internal, "failed to encode the request: %w", err)
		}
	}

	target := strings.Replace(call.Path, "{ref}", url.PathEscape(to.Ref), 1)
	if call.Where == Fresh {
		to.Query = ViewOf(ctx).addTo(to.Query)
	}
	if len(to.Query) > 0 {
		target += "?" + to.Query.Encode()
	}

	resp, err := c.Send(ctx, call.Method, target, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if _, isNone := out.(*None); isNone {
		out = nil
	}
	if call.Stream {
		return httpjson.ReadStream(resp, c.Waiting, out)
	}
	return httpjson.Decode(resp, out)
}

// Served is a call bound to its backend.
type Served struct {
	*About
	In, Out any // zero values of the request and response types
	// begin returns a request to decode into, and a function that executes it.
	begin func() (in any, execute func(context.Context, To) (any, error))
}

// Stale reports whether any manager may serve the request from its local state.
func (s Served) Stale(r *http.Request) bool {
	return s.Where == Fresh && To{Query: r.URL.Query()}.Flag("stale")
}

// Read decodes a request and returns a function that executes it. If it returns both a function and
// an error, the request has fields that this build does not know.
func (s Served) Read(
	r *http.Request, body []byte,
) (run func(context.Context) (any, error), unknown error) {
	if s.screen != nil {
		if err := s.screen(body); err != nil {
			return nil, err
		}
	}

	in, execute := s.begin()
	if s.In != any(None{}) {
		unknown = httpjson.Read(body, in)
	}
	if unknown != nil {
		// Decode again, ignoring unknown fields. If that fails too, the request is malformed.
		in, execute = s.begin()
		if json.Unmarshal(body, in) != nil {
			return nil, unknown
		}
	}

	to := To{Ref: r.PathValue("ref"), Query: r.URL.Query()}
	view := parseView(to)
	view.unknown = unknown
	run = func(ctx context.Context) (any, error) {
		out, err := execute(WithView(ctx, view), to)
		if s.Out == any(None{}) && !s.Stream {
			out = nil
		}
		return out, err
	}
	return run, unknown
}

// handlerFunc implements a call on a backend.
type handlerFunc[B, In, Out any] = func(context.Context, B, To, In) (Out, error)

// List adapts, for [On], a method that takes no arguments and returns a result.
func List[B, Out any](method func(B, context.Context) (Out, error)) handlerFunc[B, None, Out] {
	return func(ctx context.Context, b B, _ To, _ None) (Out, error) { return method(b, ctx) }
}

// Find adapts, for [On], a method that takes the path's {ref} and returns a result.
func Find[B, Out any](method func(B, context.Context, string) (Out, error)) handlerFunc[B, None, Out] {
	return func(ctx context.Context, b B, to To, _ None) (Out, error) { return method(b, ctx, to.Ref) }
}

// With adapts, for [On], a method that takes the request body and returns a result.
func With[B, In, Out any](method func(B, context.Context, In) (Out, error)) handlerFunc[B, In, Out] {
	return func(ctx context.Context, b B, _ To, in In) (Out, error) { return method(b, ctx, in) }
}

// Change adapts, for [On], a method that takes the path's {ref} and the request body, and returns a
// result.
func Change[B, In, Out any](
	method func(B, context.Context, string, In) (Out, error),
) handlerFunc[B, In, Out] {
	return func(ctx context.Context, b B, to To, in In) (Out, error) { return method(b, ctx, to.Ref, in) }
}

// Remove adapts, for [On], a method that takes the path's {ref} and returns only an error.
func Remove[B any](method func(B, context.Context, string) error) handlerFunc[B, None, None] {
	return func(ctx context.Context, b B, to To, _ None) (None, error) { return None{}, method(b, ctx, to.Ref) }
}

// Do adapts, for [On], a method that takes the request body and returns only an error.
func Do[B, In any](method func(B, context.Context, In) error) handlerFunc[B, In, None] {
	return func(ctx context.Context, b B, _ To, in In) (None, error) { return None{}, method(b, ctx, in) }
}
