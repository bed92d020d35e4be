package compose

import (
	"encoding/json"
	"testing"
)

// Without interpolation, Compose prints a variable in place of any value.
func TestUnresolvedMountsMayHaveVariables(t *testing.T) {
	const settings = `"volumes": [{"source": "/data", "target": "/data", "read_only": "${RO}"}], "secrets": [{"mode": "${MODE}"}]`
	var services mountsByService
	if err := json.Unmarshal([]byte(`{"app": {`+settings+`, "pre_start": [{`+settings+`}]}}`), &services); err != nil {
		t.Fatal(err)
	}
	if app := services["app"]; app.Volumes[0].Source != "/data" || app.PreStart[0].Volumes[0].Source != "/data" {
		t.Errorf("got %+v", app)
	}
}
