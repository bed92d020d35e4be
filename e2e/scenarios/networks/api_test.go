//go:build linux

package networks

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// responseSchemas returns the response schemas of docs/openapi.json, keyed by "METHOD PATH".
func responseSchemas(t *testing.T) map[string]*jsonschema.Resolved {
	t.Helper()
	text, err := os.ReadFile("../../../docs/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	text = bytes.ReplaceAll(text, []byte("#/components/schemas/"), []byte("#/$defs/"))
	var api struct {
		Paths map[string]map[string]struct {
			Responses map[string]struct {
				Content map[string]struct{ Schema *jsonschema.Schema }
			}
		}
		Components struct{ Schemas map[string]*jsonschema.Schema }
	}
	if err := json.Unmarshal(text, &api); err != nil {
		t.Fatal(err)
	}
	all := map[string]*jsonschema.Resolved{}
	for path, methods := range api.Paths {
		for method, op := range methods {
			for _, content := range op.Responses["200"].Content {
				content.Schema.Defs = api.Components.Schemas
				r, err := content.Schema.CloneSchemas().Resolve(nil)
				if err != nil {
					t.Fatalf("%s %s: %v", method, path, err)
				}
				all[strings.ToUpper(method)+" "+path] = r
			}
		}
	}
	return all
}

// The daemons' responses match the schemas in docs/openapi.json.
//
//heddle:tier core
func TestAPIResponsesMatchOpenAPI(t *testing.T) {
	env := harness.SharedCluster(t)
	api := responseSchemas(t)
	node := env.Workers()[0]
	request := func(method, path, ref, body string) {
		t.Helper()
		address, r := strings.Replace(path, "{ref}", ref, 1), strings.NewReader(body)
		resp, err := cluster.Daemon(node).Send(t.Context(), method, address, "application/json", r)
		if err != nil {
			t.Error(err)
			return
		}
		var v any
		if err := json.Unmarshal(resp, &v); err != nil {
			t.Error(err)
		}
		path, _, _ = strings.Cut(path, "?")
		if err := api[method+" "+path].Validate(v); err != nil {
			t.Errorf("%s %s: %v: %s", method, address, err, resp)
		}
	}
	request("POST", "/v1/networks", "", `{"name":"told","driver":"overlay","ipv4":true,"ipv6":true}`)
	// A node ignores unknown fields in a request for a node-local network. Managers reject them.
	request("POST", "/v1/networks", "", `{"name":"mine","driver":"bridge","ipv4":true,"colour":"red"}`)
	_, err := cluster.Daemon(node).Call(t.Context(), "POST", "/v1/networks",
		map[string]string{"name": "red", "driver": "overlay", "colour": "red"})
	if err == nil || !strings.Contains(err.Error(), `400 Bad Request: {"kind":"invalid"`) {
		t.Errorf("request with an unknown field: got %v, want 400 Bad Request", err)
	}
	request("PATCH", "/v1/networks/{ref}", "told", `{"labels":{"a":"b"}}`)
	request("POST", "/v1/attach", "", `{"name":"me","network":"told","host":true}`)
	request("POST", "/v1/services", "", `{"name":"web","network":"told","mode":"vip",`+
		`"selector":{"name":"me"},"ports":[{"proto":"tcp","port":80,"target":80}]}`)
	request("PATCH", "/v1/services/{ref}", "told%2Fweb", `{"labels":{"a":"b"}}`)
	for _, path := range []string{
		"/v1/status", "/v1/doctor", "/v1/copy", "/v1/nodes", "/v1/services",
		"/v1/networks", "/v1/networks?scope=node", "/v1/networks?stale=1",
		"/v1/endpoints", "/v1/endpoints?local=1", "/v1/endpoints?scope=node",
		"/v1/resolve?name=me&network=told",
	} {
		request("GET", path, "", "")
	}
	request("GET", "/v1/networks/{ref}", "told", "")
	request("GET", "/v1/networks/{ref}", "mine", "")
	request("GET", "/v1/services/{ref}", "web", "")
	request("POST", "/v1/detach", "", `{"name":"me"}`)
	request("DELETE", "/v1/services/{ref}", "web", "")
	request("DELETE", "/v1/networks/{ref}", "told", "")
	request("DELETE", "/v1/networks/{ref}", "mine", "")
	node = env.Managers()[0]
	request("POST", "/v1/tokens", "", `{"role":"worker"}`)
	request("GET", "/v1/tokens", "", "")
	request("PATCH", "/v1/nodes/{ref}", env.Workers()[0].Name(), `{"availability":"active"}`)
}
