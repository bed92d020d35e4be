package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/local"
)

const apiFile = "../../docs/openapi.json"

// answered are the calls that a node's socket takes.
var answered = slices.Concat(local.Of(nil), calls.Of(nil))

// described is the API of a node's socket as OpenAPI 3.1 has it, with the schemas of its types.
var described = sync.OnceValues(func() (map[string]any, schemas) {
	s := newSchemas(answered)
	paths := map[string]map[string]any{}
	for _, c := range answered {
		if paths[c.Path] == nil {
			paths[c.Path] = map[string]any{}
		}
		paths[c.Path][strings.ToLower(c.Method)] = operation(s, c)
	}
	return map[string]any{
		"openapi": "3.1.0",
		"info": map[string]any{
			"title": "heddle", "version": "1",
			"description": "What a node answers at its socket, " + local.DefaultSocket + ". Fields that it does not know are refused. Later versions add fields to answers. Written from the program by `go test ./cmd/heddle -update`.",
		},
		"servers": []any{
			map[string]any{"url": "http://heddle", "description": "by the unix socket"},
		},
		"paths":      paths,
		"components": map[string]any{"schemas": s.named},
	}, s
})

// parameters are what addresses may say, beside what a call is for.
var parameters = map[string]string{
	"ref":     "a name, an ID or the beginning of one",
	"stale":   "1: any manager may answer, by what it knows",
	"scope":   "node: what is this node's own, without asking a manager",
	"local":   "1: what is on this node, without asking a manager",
	"force":   "1: also a node that is up",
	"name":    "the name to look up",
	"network": "the network whose workloads are told",
	"node":    "name or ID of the one to look at; without it, all",
	"since":   "the time from which on events are told; without it, from the oldest that is kept",
	"after":   "what comes after an answer: its Next",
	"wait":    "how long to wait for the first event, as 3s, which is the most",
}

func operation(s schemas, c calls.Served) map[string]any {
	var takes []any
	take := func(in, name string, required bool) {
		takes = append(takes, map[string]any{
			"in": in, "name": name, "required": required, "description": parameters[name],
			"schema": map[string]any{"type": "string"},
		})
	}
	if strings.Contains(c.Path, "{ref}") {
		take("path", "ref", true)
	}
	for _, name := range c.Query {
		take("query", name, c.Path == "/v1/resolve")
	}
	if c.Where == calls.Fresh {
		take("query", "stale", false)
	}
	content := func(kind string, of *jsonschema.Schema) map[string]any {
		return map[string]any{kind: map[string]any{"schema": of}}
	}
	answer := content("application/json", s.of(c.Out))
	if c.Stream {
		answer = content("application/x-ndjson", s.line(c))
	}
	refusal := content("application/json", s.of(overlay.Error{}))
	op := map[string]any{
		"summary": c.Does,
		"responses": map[string]any{
			"200":     map[string]any{"description": "done", "content": answer},
			"default": map[string]any{"description": "refused", "content": refusal},
		},
	}
	if takes != nil {
		op["parameters"] = takes
	}
	if c.In != noMessage {
		request := content("application/json", s.of(c.In))
		op["requestBody"] = map[string]any{"required": true, "content": request}
	}
	if c.Who == calls.Operator {
		op["description"] = "On a manager alone."
	}
	return op
}

// docs/openapi.json is written from the calls: go test ./cmd/heddle -update.
func TestDescription(t *testing.T) {
	d, _ := described()
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(d); err != nil {
		t.Fatal(err)
	}
	got := strings.ReplaceAll(b.String(), "#/$defs/", "#/components/schemas/")
	got = regexp.MustCompile(`,\s*"additionalProperties": false`).ReplaceAllString(got, "")
	want, err := os.ReadFile(apiFile)
	switch {
	case got == string(want):
	case *update:
		if err := os.WriteFile(apiFile, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s differs (go test ./cmd/heddle -update writes it anew): %v\n%s",
			apiFile, err, firstDifference(got, string(want)))
	}
}

// exchange is a request with its answer.
type exchange struct {
	http.ResponseWriter
	status int
	answer bytes.Buffer
}

func (e *exchange) WriteHeader(status int) {
	if status >= http.StatusOK {
		e.status = status
	}
	e.ResponseWriter.WriteHeader(status)
}

func (e *exchange) Write(b []byte) (int, error) {
	e.answer.Write(b)
	return e.ResponseWriter.Write(b)
}

func (e *exchange) Flush() { e.ResponseWriter.(http.Flusher).Flush() }

// messages has a property for each kind of message that calls have, and knows their patterns.
var messages = sync.OnceValues(func() (*http.ServeMux, *jsonschema.Resolved) {
	m := http.NewServeMux()
	_, s := described()
	all := &jsonschema.Schema{Defs: s.named, Properties: map[string]*jsonschema.Schema{
		"refusal": s.of(overlay.Error{}),
	}}
	for _, c := range answered {
		m.HandleFunc(c.Pattern(), http.NotFound)
		all.Properties[c.Pattern()+" request"] = s.of(c.In)
		all.Properties[c.Pattern()+" answer"] = s.of(c.Out)
		if c.Stream {
			all.Properties[c.Pattern()+" answer"] = s.line(c)
		}
	}
	r, err := all.CloneSchemas().Resolve(nil)
	if err != nil {
		panic(err)
	}
	return m, r
})

// check compares what was asked and answered with the API's description.
func (e *exchange) check(t *testing.T, r *http.Request, request []byte) {
	m, described := messages()
	_, pattern := m.Handler(r)
	if pattern == "" {
		t.Errorf("%s %s is not described", r.Method, r.URL.Path)
		return
	}
	compare := func(what string, text []byte) {
		var v any
		err := json.Unmarshal(text, &v)
		if err == nil {
			err = described.Validate(map[string]any{what: v})
		}
		if err != nil {
			t.Errorf("%s: %v: %s", what, err, text)
		}
	}
	if len(request) > 0 && e.status != http.StatusBadRequest {
		compare(pattern+" request", request)
	}
	what := pattern + " answer"
	if e.status != http.StatusOK {
		what = "refusal"
	}
	for line := range bytes.Lines(e.answer.Bytes()) {
		compare(what, line)
	}
}

// Programs ask as they did when testdata/requests was written: each line is the status of an
// answer, and the request.
func TestReleasedRequests(t *testing.T) {
	text, err := os.ReadFile("testdata/requests")
	if err != nil {
		t.Fatal(err)
	}
	d := startFake(t)
	c := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, DialContext: httpjson.Unix(d.socket),
	}}
	asked := map[string]bool{}
	m, _ := messages()
	for line := range strings.Lines(string(text)) {
		f := append(strings.SplitN(strings.TrimSpace(line), " ", 4), "")
		r, err := http.NewRequest(f[1], "http://heddle"+f[2], strings.NewReader(f[3]))
		if err != nil {
			t.Fatal(err)
		}
		_, pattern := m.Handler(r)
		asked[pattern] = true
		resp, err := c.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := strconv.Itoa(resp.StatusCode); got != f[0] {
			t.Errorf("%s: %s", strings.TrimSpace(line), got)
		}
	}
	for _, c := range answered {
		if !asked[c.Pattern()] {
			t.Errorf("testdata/requests lacks %s", c.Pattern())
		}
	}
}
