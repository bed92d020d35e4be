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

// Who is the least that a call asks of who makes it.
type Who string

const (
	User     Who = "user"     // who may open the daemon's socket
	Member   Who = "member"   // any node of the cluster
	Operator Who = "operator" // a manager: who works on its host, through the daemon there
	Leaver   Who = "leaver"   // also a node that was one: the answer to its first leave may be lost
	Joiner   Who = "joiner"   // nobody yet; on heddle-join/1, or passed on by a manager
)

// Where says who answers a call.
type Where string

const (
	Here   Where = "here"   // the node that is asked
	Fresh  Where = "fresh"  // the leader, from a state that is current; with View.Stale any manager
	Leader Where = "leader" // the leader
)

// About is what is known of a call without its types.
type About struct {
	Who          Who
	Where        Where
	Method, Path string   // {ref} in the path is a name, an ID or the beginning of one
	Query        []string // what else the address may say
	Does         string   // in a sentence
	Stream       bool     // the answer says line by line what it waits for
	Long         bool     // the request may be as long as the managers' state
}

// Pattern is how http.ServeMux knows the call.
func (a About) Pattern() string { return a.Method + " " + a.Path }

// None is in place of a request or an answer that there is not.
type None struct{}

// To is what an address says beside its path.
type To struct {
	Ref   string // what {ref} stands for
	Query url.Values
}

// Flag says whether the query has a name that is on.
func (t To) Flag(name string) bool {
	on, _ := strconv.ParseBool(t.Query.Get(name))
	return on
}

// Call is one thing that can be asked for over HTTP. In is the request and Out the answer, both
// JSON; a B gives it. The servers, the clients and the API's description are made from it.
type Call[B, In, Out any] struct {
	About
	do    doing[B, In, Out]
	level func(In) (level int, what string)
}

// On declares a call by its METHOD PATH, or METHOD PATH?NAME&NAME.
func On[B, In, Out any](
	who Who, where Where, pattern, does string, do doing[B, In, Out],
) *Call[B, In, Out] {
	return &Call[B, In, Out]{About: about(who, where, pattern, does), do: do}
}

func about(who Who, where Where, pattern, does string) About {
	method, address, _ := strings.Cut(pattern, " ")
	path, query, _ := strings.Cut(address, "?")
	names := strings.FieldsFunc(query, func(r rune) bool { return r == '&' })
	return About{Who: who, Where: where, Method: method, Path: path, Query: names, Does: does}
}

// Streamed has the answer say what it waits for.
func (c *Call[B, In, Out]) Streamed() *Call[B, In, Out] {
	c.Stream = true
	return c
}

// Lengthy lets the request have the managers' whole state.
func (c *Call[B, In, Out]) Lengthy() *Call[B, In, Out] {
	c.Long = true
	return c
}

// Needs sets which feature level a request waits for, and what of it does.
func (c *Call[B, In, Out]) Needs(level func(In) (level int, what string)) *Call[B, In, Out] {
	c.level = level
	return c
}

// Ask makes the call.
func (c *Call[B, In, Out]) Ask(ctx context.Context, by Client, to To, in In) (out Out, err error) {
	if c.level != nil && by.Ready != nil {
		err = by.Ready(c.level(in))
	}
	if err == nil {
		err = by.ask(ctx, &c.About, to, in, &out)
	}
	return out, err
}

// By is the call as b answers it.
func (c *Call[B, In, Out]) By(b B) Served {
	begin := func() (any, func(context.Context, To) (any, error)) {
		in := new(In)
		return in, func(ctx context.Context, to To) (any, error) { return c.do(ctx, b, to, *in) }
	}
	return Served{&c.About, *new(In), *new(Out), begin}
}

// Client is a way to those who answer calls.
type Client struct {
	// Send sends a request. The caller closes the answer's body.
	Send func(ctx context.Context, method, target string, body []byte) (*http.Response, error)
	// Ready, if set, refuses what waits for a feature level that those who answer may not have.
	Ready func(level int, what string) error
	// Waiting, if set, is told what a long operation waits for, once for each thing.
	Waiting func(what string)
}

func (c Client) ask(ctx context.Context, a *About, to To, in, out any) (err error) {
	var body []byte
	if in != any(None{}) {
		if body, err = json.Marshal(in); err != nil {
			return overlay.Errorf(overlay.Internal, "encode the request: %w", err)
		}
	}
	target := strings.Replace(a.Path, "{ref}", url.PathEscape(to.Ref), 1)
	if a.Where == Fresh {
		to.Query = ViewOf(ctx).in(to.Query)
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

// Served is a call as its server has it.
type Served struct {
	*About
	In, Out any // zero values of the request and the answer
	// begin makes a request to fill in, and what carries it out.
	begin func() (in any, do func(context.Context, To) (any, error))
}

// Stale says whether any manager may answer a request by what it knows.
func (s Served) Stale(r *http.Request) bool {
	return s.Where == Fresh && To{Query: r.URL.Query()}.Flag("stale")
}

// Read reads a request; run carries it out. With both run and an error there are fields in the
// request that this build does not know.
func (s Served) Read(
	r *http.Request, body []byte,
) (run func(context.Context) (any, error), unknown error) {
	in, do := s.begin()
	if s.In != any(None{}) {
		if unknown = httpjson.Read(body, in); unknown != nil {
			if in, do = s.begin(); json.Unmarshal(body, in) != nil {
				return nil, unknown
			}
		}
	}
	to := To{r.PathValue("ref"), r.URL.Query()}
	view := viewIn(to)
	view.unknown = unknown
	return func(ctx context.Context) (any, error) {
		out, err := do(WithView(ctx, view), to)
		if s.Out == any(None{}) && !s.Stream {
			out = nil
		}
		return out, err
	}, unknown
}

// doing is what carries a call out.
type doing[B, In, Out any] = func(context.Context, B, To, In) (Out, error)

// List, Find, With, Change, Remove and Do make it of methods.

func List[B, Out any](f func(B, context.Context) (Out, error)) doing[B, None, Out] {
	return func(ctx context.Context, b B, _ To, _ None) (Out, error) { return f(b, ctx) }
}

func Find[B, Out any](f func(B, context.Context, string) (Out, error)) doing[B, None, Out] {
	return func(ctx context.Context, b B, to To, _ None) (Out, error) { return f(b, ctx, to.Ref) }
}

func With[B, In, Out any](f func(B, context.Context, In) (Out, error)) doing[B, In, Out] {
	return func(ctx context.Context, b B, _ To, in In) (Out, error) { return f(b, ctx, in) }
}

func Change[B, In, Out any](
	f func(B, context.Context, string, In) (Out, error),
) doing[B, In, Out] {
	return func(ctx context.Context, b B, to To, in In) (Out, error) {
		return f(b, ctx, to.Ref, in)
	}
}

func Remove[B any](f func(B, context.Context, string) error) doing[B, None, None] {
	return func(ctx context.Context, b B, to To, _ None) (none None, err error) {
		return none, f(b, ctx, to.Ref)
	}
}

func Do[B, In any](f func(B, context.Context, In) error) doing[B, In, None] {
	return func(ctx context.Context, b B, _ To, in In) (none None, err error) {
		return none, f(b, ctx, in)
	}
}
