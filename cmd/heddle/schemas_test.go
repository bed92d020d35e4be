package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/terms"
)

// schemas derives JSON schemas from Go types.
type schemas struct {
	types    map[reflect.Type]*jsonschema.Schema // types that are referenced, or that marshal as text
	named    map[string]*jsonschema.Schema       // the targets of references
	comments map[string]string                   // source comments, keyed by TYPE.FIELD
}

// newSchemas returns the schemas of all request types. No request field is marked as required,
// because an omitted one either has a default or is rejected with an explanation.
func newSchemas(all []calls.Served) schemas {
	s := schemas{map[reflect.Type]*jsonschema.Schema{}, map[string]*jsonschema.Schema{}, comments()}
	for _, c := range all {
		if c.In != noMessage {
			s.register(reflect.TypeOf(c.In))
		}
	}
	for _, schema := range s.named {
		schema.Required = nil
	}
	return s
}

// comments returns the source comments of the fields of the API types.
func comments() map[string]string {
	all := map[string]string{}
	files, _ := filepath.Glob("../../overlay/*.go")
	files = append(files, "../../overlay/local/node.go", "../../overlay/event/event.go", "../../overlay/traffic/traffic.go", "../../overlay/tracing/tracing.go", "../../overlay/flows/flows.go")
	for _, name := range files {
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			panic(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			t, ok := n.(*ast.TypeSpec)
			if !ok {
				return true
			}
			if s, ok := t.Type.(*ast.StructType); ok {
				for _, field := range s.Fields.List {
					words := strings.Fields(field.Doc.Text() + " " + field.Comment.Text())
					for _, name := range field.Names {
						all[t.Name.Name+"."+name.Name] = strings.Join(words, " ")
					}
				}
			}
			return false
		})
	}
	return all
}

const balancingSettings = "the service's load balancing settings and source allowlist; not a network policy"

// oldFields explains the released fields whose names are not standard terms and that have no source
// comment.
var oldFields = map[string]string{
	"Finding.Found":         "the result of the check",
	"KeyRow.Made":           "when the key was created",
	"KeyRow.Waits":          "the nodes that a rotation is waiting for",
	"LockRequest.Open":      "disable autolock",
	"ServiceRequest.Policy": balancingSettings,
	"ServiceRow.Policy":     balancingSettings,
	"ServiceSpec.Policy":    balancingSettings,
	"ServiceUpdate.Policy":  balancingSettings,
}

// oldValues lists the fields whose released values or keys the CLI prints in other words.
var oldValues = map[string][]terms.Table{
	"BackendRow.Out":     {terms.BackendState},
	"Diagnosis.Repaired": {terms.KernelObject},
	"DriftRow.Found":     {terms.Observed},
	"DriftRow.What":      {terms.KernelObject},
	"Event.Action":       {terms.EventAction},
	"Event.Attributes":   {terms.EventAttribute, terms.BackendState, terms.KernelObject},
	"Finding.Found":      {terms.FastPath},
	"Finding.Name":       {terms.Check},
	"NodeRow.FastPath":   {terms.FastPath},
	"PeerStatus.State":   {terms.PeerState},
	"Stage.Found":        {terms.Observed, terms.FastPath},
	"Stage.Name":         {terms.Stage},
	"Status.Counters":    {terms.Counter, terms.KernelObject},
	"Status.FastPath":    {terms.FastPath},
}

// describe returns the description of TYPE.FIELD, followed by the meanings of its old values.
func (s schemas) describe(field string) string {
	text := cmp.Or(s.comments[field], oldFields[field])

	var meanings []string
	for _, table := range oldValues[field] {
		for _, value := range slices.Sorted(maps.Keys(table)) {
			meanings = append(meanings, fmt.Sprintf("%q as %q", value, table[value]))
		}
	}
	if len(meanings) == 0 {
		return text
	}

	if text != "" {
		text = strings.TrimSuffix(text, ".") + ". "
	}
	return text + "Text output shows " + strings.Join(meanings, ", ") + "."
}

// An explanation of a field that was misspelled or renamed would be dropped silently.
func TestExplainedFieldsExist(t *testing.T) {
	_, s := apiDescription()
	explained := slices.Concat(slices.Collect(maps.Keys(oldFields)), slices.Collect(maps.Keys(oldValues)))
	for _, field := range explained {
		typeName, name, _ := strings.Cut(field, ".")
		schema := s.named[typeName]
		if schema == nil || cmp.Or(schema.Properties[name], schema.Properties[strings.ToLower(name)]) == nil {
			t.Errorf("the API has no field %s", field)
		}
	}
}

var noMessage any = calls.None{}

// of returns the schema of v's type.
func (s schemas) of(v any) *jsonschema.Schema {
	if v == noMessage {
		return &jsonschema.Schema{Type: "null"}
	}
	t := reflect.TypeOf(v)
	s.register(t)
	return s.infer(t, s.types)
}

// line returns the schema of one line of a streamed response.
func (s schemas) line(c calls.Served) *jsonschema.Schema {
	result := &jsonschema.Schema{Type: "object", Description: "nothing"}
	if c.Out != noMessage {
		result = s.of(c.Out)
	}
	return &jsonschema.Schema{
		Type: "object", AdditionalProperties: rejectAll(),
		Properties: map[string]*jsonschema.Schema{
			"waiting": {Type: "string", Description: "what the operation is waiting for"},
			"result":  result, "error": s.of(overlay.Error{}),
		},
	}
}

func rejectAll() *jsonschema.Schema { return &jsonschema.Schema{Not: &jsonschema.Schema{}} }

// register adds the schemas of t and the types that it contains.
func (s schemas) register(t reflect.Type) {
	if s.types[t] != nil {
		return
	}
	switch {
	case t.Implements(textMarshaler):
		s.types[t] = &jsonschema.Schema{Type: "string"}
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		s.types[t] = &jsonschema.Schema{
			Types: []string{"null", "string"}, ContentEncoding: "base64",
		}
	case t.Kind() == reflect.Map:
		s.register(t.Key())
		s.register(t.Elem())
	case t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice || t.Kind() == reflect.Array:
		s.register(t.Elem())
	case t.Kind() == reflect.Struct:
		for _, f := range reflect.VisibleFields(t) {
			if f.IsExported() && f.Tag.Get("json") != "-" {
				s.register(f.Type)
			}
		}
		others := maps.Clone(s.types)
		for _, f := range reflect.VisibleFields(t) {
			if f.Anonymous {
				delete(others, f.Type)
			}
		}
		if t.Name() == "" {
			return
		}
		schema := s.infer(t, others)
		for _, f := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if p := schema.Properties[cmp.Or(name, f.Name)]; p != nil {
				p.Description = s.describe(t.Name() + "." + f.Name)
			}
		}
		s.named[t.Name()] = schema
		s.types[t] = &jsonschema.Schema{Ref: "#/$defs/" + t.Name()}
	}
}

// infer returns the schema of a type. Like slices, maps may be null.
func (s schemas) infer(
	t reflect.Type, known map[reflect.Type]*jsonschema.Schema,
) *jsonschema.Schema {
	all, err := jsonschema.ForType(t, &jsonschema.ForOptions{TypeSchemas: known})
	if err != nil {
		panic(err) // the type cannot be represented in JSON
	}
	fixNullable(all)
	return all
}

func fixNullable(s *jsonschema.Schema) {
	switch {
	case s == nil:
		return
	case s.Ref != "" && s.Types != nil: // a pointer to a referenced type
		*s = jsonschema.Schema{AnyOf: []*jsonschema.Schema{{Ref: s.Ref}, {Type: "null"}}}
	case s.Type == "object" && s.Properties == nil:
		s.Type, s.Types = "", []string{"null", "object"}
		fixNullable(s.AdditionalProperties)
	}
	for _, p := range s.Properties {
		fixNullable(p)
	}
	fixNullable(s.Items)
}
