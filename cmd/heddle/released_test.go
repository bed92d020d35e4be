package main

import (
	"encoding"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/overlay"
)

const releasedFile = "testdata/released.list"

var release = flag.Bool("release", false, "write "+releasedFile+" from this build, to mark its interfaces as released")

// Everything that a release offered must work in all later versions: commands, flags, the keys of
// heddle.toml, and the output fields that templates and JSON consumers use.
func TestReleasedInterfacesStillExist(t *testing.T) {
	current := publicInterfaces()
	if *release {
		if err := os.WriteFile(releasedFile, []byte(strings.Join(current, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	released, err := os.ReadFile(releasedFile)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(released)), "\n")
	if len(lines) < 400 {
		t.Fatalf("%s has only %d lines", releasedFile, len(lines))
	}
	for _, line := range lines {
		if !slices.Contains(current, line) {
			t.Errorf("released interface no longer exists: %s", line)
		}
	}
}

// publicInterfaces returns a sorted line for each interface that scripts can rely on.
func publicInterfaces() []string {
	lines := map[string]bool{}
	addCommands(lines, (&cli{env: func(string) string { return "" }}).root())
	keys := reflect.TypeOf(config.Config{})
	for i := range keys.NumField() {
		lines[fmt.Sprintf("key %s: %s", keys.Field(i).Tag.Get("toml"), keys.Field(i).Type)] = true
	}
	printed := []any{
		overlay.NetworkRow{},
		overlay.NodeRow{},
		overlay.Endpoint{},
		overlay.ServiceRow{},
		overlay.BackendRow{},
		overlay.TokenRow{},
		overlay.Status{},
		overlay.Diagnosis{},
		versionRow{},
	}
	for _, row := range printed {
		t := reflect.TypeOf(row)
		addFields(lines, t.Name(), t)
	}
	return slices.Sorted(maps.Keys(lines))
}

func addCommands(lines map[string]bool, cmd *cobra.Command) {
	for _, name := range append([]string{cmd.Name()}, cmd.Aliases...) {
		path := strings.TrimSpace(strings.TrimSuffix(cmd.CommandPath(), cmd.Name()) + name)
		lines["command "+path] = true
	}
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		line := fmt.Sprintf("flag %s --%s", cmd.CommandPath(), f.Name)
		value := ""
		if f.NoOptDefVal == "" {
			value = " VALUE"
		}
		lines[line+value] = true // a released flag may get a shorthand later
		if f.Shorthand != "" {
			lines[line+" -"+f.Shorthand+value] = true
		}
	})
	for _, sub := range cmd.Commands() {
		addCommands(lines, sub)
	}
}

var (
	jsonMarshaler = reflect.TypeFor[json.Marshaler]()
	textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()
)

// addFields adds the fields of a struct, recursively.
func addFields(lines map[string]bool, path string, t reflect.Type) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice || t.Kind() == reflect.Map {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t.Implements(jsonMarshaler) || t.Implements(textMarshaler) {
		return
	}
	for _, f := range reflect.VisibleFields(t) {
		if !f.IsExported() || len(f.Index) > 1 {
			continue
		}
		if f.Anonymous {
			addFields(lines, path, f.Type)
			continue
		}
		tag, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		lines[fmt.Sprintf("field %s.%s, JSON %q: %s", path, f.Name, tag, f.Type.Kind())] = true
		addFields(lines, path+"."+f.Name, f.Type)
	}
}
