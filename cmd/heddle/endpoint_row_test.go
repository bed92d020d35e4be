package main

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Every field that the API returns has an effect on the output of `endpoint inspect`.
func TestInspectShowsEveryField(t *testing.T) {
	omitted := map[string]string{
		".HealthCheck.Proxied": "it is not part of the API",
		".Publish.Mode":        "only services have one",
	}
	var e overlay.Endpoint
	inspect := func() string {
		out, err := json.Marshal(endpointRows([]overlay.Endpoint{e}))
		if err != nil {
			t.Fatal(err)
		}
		return string(out)
	}

	before := inspect()
	fillFields(t, reflect.ValueOf(&e).Elem(), "", func(path string) {
		after := inspect()
		if after == before && omitted[path] == "" {
			t.Errorf("endpoint inspect does not show Endpoint%s", path)
		}
		before = after
	})
}

// fillFields sets one field of v after another to a value that is not zero, and calls filled for each.
func fillFields(t *testing.T, v reflect.Value, path string, filled func(path string)) {
	for _, sample := range []any{
		netip.MustParseAddr("10.0.0.7"), netip.MustParsePrefix("10.0.0.0/24"), time.Unix(7, 0), map[string]string{"a": "b"},
	} {
		if v.Type() == reflect.TypeOf(sample) {
			v.Set(reflect.ValueOf(sample))
			filled(path)
			return
		}
	}

	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for f, value := range v.Fields() {
			fillFields(t, value, path+"."+f.Name, filled)
		}
		return
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillFields(t, v.Elem(), path, filled)
		return
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fallthrough
	case kind == reflect.Array:
		fillFields(t, v.Index(0), path, filled)
		return
	case kind == reflect.String:
		v.SetString("x")
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(7)
	case v.CanUint():
		v.SetUint(7)
	default:
		t.Fatalf("cannot fill Endpoint%s of type %s", path, v.Type())
	}
	filled(path)
}
