package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strings"
	"text/template"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// format selects the output format: JSON, a Go template or, if neither is set, the command's
// default.
type format struct {
	json bool
	tmpl *template.Template
}

// isDefault reports whether the command prints its usual text.
func (f format) isDefault() bool { return !f.json && f.tmpl == nil }

var templateFuncs = template.FuncMap{
	"json": func(v any) (string, error) {
		b, err := marshal(v, "")
		return string(bytes.TrimSpace(b)), err
	},
	"join":  strings.Join,
	"lower": strings.ToLower,
	"upper": strings.ToUpper,
}

// escapes expands tab and newline escapes in templates, as Docker does.
var escapes = strings.NewReplacer(`\t`, "\t", `\n`, "\n")

func parseFormat(option, s string) (f format, err error) {
	switch s {
	case "table", "":
		return f, nil
	case "json":
		return format{json: true}, nil
	}

	f.tmpl, err = template.New("template").Funcs(templateFuncs).Parse(escapes.Replace(s))
	if err != nil {
		return f, overlay.Errorf(overlay.Invalid,
			"%s: %s", option, strings.TrimPrefix(err.Error(), "template: "))
	}
	if !strings.Contains(s, "{{") {
		return f, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected table, json or a Go template such as '{{.ID}}'", option, s)
	}
	return f, nil
}

// acceptFormatAsFilter makes -f set the format in a command where it is short for --filter, if its
// value can only be a format. -f is short for --format in the commands without filters.
func acceptFormatAsFilter(fs *pflag.FlagSet) {
	filter := fs.Lookup("filter").Value.(*flagValue)
	addFilter := filter.set
	filter.set = func(s string) error {
		key, _, _ := strings.Cut(s, "=")
		if s == "json" || s == "table" || strings.Contains(key, "{{") {
			return fs.Lookup("format").Value.Set(s)
		}
		return addFilter(s)
	}
	fs.Lookup("format").Usage += " (alias -f)"
}

// marshal encodes v as JSON without HTML escaping.
func marshal(v any, indent string) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	err := e.Encode(v)
	return printableJSON(b.String()), err
}

// printJSON prints v as indented JSON.
func printJSON(w io.Writer, v any) error { return writeJSON(w, v, "    ") }

// printJSONLine prints v as JSON on one line.
func printJSONLine(w io.Writer, v any) error { return writeJSON(w, v, "") }

func writeJSON(w io.Writer, v any, indent string) error {
	b, err := marshal(v, indent)
	if err != nil {
		return err
	}
	_, err = w.Write(b)
	return err
}

// printObject prints one object as JSON or with the template or, by default, calls printText.
func printObject[T any](cmd *cobra.Command, f format, object T, printText func() error) error {
	switch {
	case f.json:
		return printJSON(cmd.OutOrStdout(), object)
	case f.tmpl != nil:
		return printRows(cmd, f, []T{object})
	}
	return printText()
}

// printRows prints rows as a JSON array or with the template. If the template fails for any row, it
// prints nothing.
func printRows[T any](cmd *cobra.Command, f format, rows []T) error {
	if f.tmpl == nil {
		return printJSON(cmd.OutOrStdout(), orEmpty(rows))
	}

	var b bytes.Buffer
	for _, row := range rows {
		if err := f.tmpl.Execute(&b, row); err != nil {
			return templateError[T](cmd, err)
		}
		b.WriteByte('\n')
	}
	_, err := b.WriteTo(cmd.OutOrStdout())
	return err
}

// templateError returns a usage error that lists the available fields, because a wrong field name
// is the most common mistake.
func templateError[T any](cmd *cobra.Command, err error) error {
	if e, ok := errors.AsType[template.ExecError](err); ok {
		err = e.Err
	}
	_, msg, ok := strings.Cut(err.Error(), ">: ")
	if !ok {
		msg = err.Error()
	}

	var names []string
	for _, f := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		names = append(names, f.Name)
	}
	return usagef(cmd, "--format: %s; available fields are %s", msg, strings.Join(names, ", "))
}
