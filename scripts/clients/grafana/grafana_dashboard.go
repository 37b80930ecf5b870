// Whether Grafana understands a dashboard: read with the types that its makers publish, nothing may be missing, unknown or out of its
// bounds, and written again, nothing may be lost.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/grafana/grafana-foundation-sdk/go/cog"
	"github.com/grafana/grafana-foundation-sdk/go/cog/plugins"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
)

func main() {
	plugins.RegisterDefaultPlugins()
	for _, path := range os.Args[1:] {
		if err := check(path); err != nil {
			fmt.Fprintf(os.Stderr, "error: %s: %s\n", path, err)
			os.Exit(1)
		}
	}
}

func check(path string) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	// Strict reading finds mistakes and keeps little; the other way round, what is unknown is skipped.
	var strict, understood dashboard.Dashboard
	if err := real(strict.UnmarshalJSONStrict(raw)); err != nil {
		return err
	}
	if err := json.Unmarshal(raw, &understood); err != nil {
		return err
	}
	if err := real(understood.Validate()); err != nil {
		return err
	}
	for _, panel := range understood.Panels {
		if panel.Panel == nil {
			continue
		}
		if _, known := cog.ConfigForPanelcfgVariant(panel.Panel.Type); !known {
			return fmt.Errorf("there is no panel of type %s", panel.Panel.Type)
		}
	}
	again, err := json.Marshal(understood)
	if err != nil {
		return err
	}
	var before, after any
	if err := errors.Join(json.Unmarshal(raw, &before), json.Unmarshal(again, &after)); err != nil {
		return err
	}
	return lost("", before, after)
}

// The library answers with an empty list of errors where there is none, and that is not nil.
func real(err error) error {
	var list cog.BuildErrors
	if errors.As(err, &list) && len(list) == 0 {
		return nil
	}
	return err
}

// The first field of `before` that `after` does not have, or has otherwise. What is empty may be left out.
func lost(path string, before, after any) error {
	switch before := before.(type) {
	case map[string]any:
		fields, _ := after.(map[string]any)
		for name, value := range before {
			if err := lost(path+"."+name, value, fields[name]); err != nil {
				return err
			}
		}
	case []any:
		items, _ := after.([]any)
		if len(items) != len(before) {
			return fmt.Errorf("%s has %d items, and %d are understood", path, len(before), len(items))
		}
		for i, value := range before {
			if err := lost(fmt.Sprintf("%s[%d]", path, i), value, items[i]); err != nil {
				return err
			}
		}
	default:
		if before != after {
			return fmt.Errorf("%s is %v, and understood as %v", path, before, after)
		}
	}
	return nil
}
