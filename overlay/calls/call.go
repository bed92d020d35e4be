package calls

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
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

// Where selects the node that serves a call.
type Where string

const (
	Here   Where = "here"   // the node that receives the request
	Fresh  Where = "fresh"  // the leader, from current state; any manager with View.Stale
	Leader Where = "leader" // the leader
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
	do    handlerFunc[B, In, Out]
	level func(In) (level int, what string)
}

// On declares a call. pattern has the form "METHOD PATH" or "METHOD PATH?NAME&NAME".
func On[B, In, Out any](
	who Who, where Where, pattern, does string, do handlerFunc[B, In, Out],
) *Call[B, In, Out] {
	return &Call[B, In, Out]{About: about(who, where, pattern, does), do: do}
}

func about(who Who, where Where, pattern, does string) About {
	method, address, _ := strings.Cut(pattern, " ")
	path, query, _ := strings.Cut(address, "?")
	names := strings.FieldsFunc(query, func(r rune) bool { return r == '&' })
	return About{Who: who, Where: where, Method: method, Path: path, Query: names, Does: does}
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

// Ask sends the request and returns the response.
func (c *Call[B, In, Out]) Ask(ctx context.Context, by Client, to To, in In) (out Out, err error) {
	if c.level != nil && by.Ready != nil {
		err = by.Ready(c.level(in))
	}
	if err == nil {
		err = by.roundTrip(ctx, &c.About, to, in, &out)
	}
	return out, err
}

// By binds the call to the backend b.
func (c *Call[B, In, Out]) By(b B) Served {
	begin := func() (any, func(context.Context, To) (any, error)) {
		in := new(In)
		return in, func(ctx context.Context, to To) (any, error) { return c.do(ctx, b, to, *in) }
	}
	return Served{&c.About, *new(In), *new(Out), begin}
}

// Client sends calls over a transport.
type Client struct {
	// Send sends a request. The caller closes the response body.
	Send func(ctx context.Context, method, target string, body []byte) (*http.Response, error)
	// Ready, if set, returns an error if the server may not support the feature level.
	Ready func(level int, what string) error
	// Waiting, if set, is called once for each step that a long operation waits on.
	Waiting func(what string)
}

func (c Client) roundTrip(ctx context.Context, a *About, to To, in, out any) (err error) {
	var body []byte
	if in != any(None{}) {
		if body, err = json.Marshal(in); err != nil {
			return overlay.Errorf(overlay.Internal, "failed to encode the request: %w", err)
		}
	}
	target := strings.Replace(a.Path, "{ref}", url.PathEscape(to.Ref), 1)
	if a.Where == Fresh {
		to.Query = ViewOf(ctx).addTo(to.Query)
	}
	if len(to.Query) > 0 {
		target += "?" + to.Query.Encode()
	}
	resp, err := c.Send(ctx, a.Method, target, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, none := out.(*None); none {
		out = nil
	}
	if a.Stream {
		return httpjson.ReadStream(resp, c.Waiting, out)
	}
	return httpjson.Decode(resp, out)
}

// Served is a call bound to its backend.
type Served struct {
	*About
	In, Out any // zero values of the request and response types
	// begin returns a request to decode into, and a function that executes it.
	begin func() (in any, do func(context.Context, To) (any, error))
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

	in, do := s.begin()
	if s.In != any(None{}) {
		if unknown = httpjson.Read(body, in); unknown != nil {
			if in, do = s.begin(); json.Unmarshal(body, in) != nil {
				return nil, unknown
			}
		}
	}
	to := To{r.PathValue("ref"), r.URL.Query()}
	view := parseView(to)
	view.unknown = unknown
	return func(ctx context.Context) (any, error) {
		out, err := do(WithView(ctx, view), to)
		if s.Out == any(None{}) && !s.Stream {
			out = nil
		}
		return out, err
	}, unknown
}

// handlerFunc implements a call on a backend.
type handlerFunc[B, In, Out any] = func(context.Context, B, To, In) (Out, error)

// List, Find, With, Change, Remove and Do adapt method expressions for use with On.

func List[B, Out any](f func(B, context.Context) (Out, error)) handlerFunc[B, None, Out] {
	return func(ctx context.Context, b B, _ To, _ None) (Out, error) { return f(b, ctx) }
}

func Find[B, Out any](f func(B, context.Context, string) (Out, error)) handlerFunc[B, None, Out] {
	return func(ctx context.Context, b B, to To, _ None) (Out, error) { return f(b, ctx, to.Ref) }
}

func With[B, In, Out any](f func(B, context.Context, In) (Out, error)) handlerFunc[B, In, Out] {
	return func(ctx context.Context, b B, _ To, in In) (Out, error) { return f(b, ctx, in) }
}

func Change[B, In, Out any](
	f func(B, context.Context, string, In) (Out, error),
) handlerFunc[B, In, Out] {
	return func(ctx context.Context, b B, to To, in In) (Out, error) {
		return f(b, ctx, to.Ref, in)
	}
}

func Remove[B any](f func(B, context.Context, string) error) handlerFunc[B, None, None] {
	return func(ctx context.Context, b B, to To, _ None) (none None, err error) {
		return none, f(b, ctx, to.Ref)
	}
}

func Do[B, In any](f func(B, context.Context, In) error) handlerFunc[B, In, None] {
	return func(ctx context.Context, b B, _ To, in In) (none None, err error) {
		return none, f(b, ctx, in)
	}
}
