# Turns the output of `quartet up --output json` into the NAME=VALUE lines that scripts/lib/cluster.sh exports.

def variable: ascii_upcase | gsub("[.-]"; "_");
def port: .url | split(":") | last;
# A node of a standard cluster has no `service`, but is named after it.
def service: .service // (.name | split("-") | first);

(.processes | group_by(service)[]
    | (first | service | variable) as $service
    | "\($service)_URL=\(first.url)",
      "\($service)_PORT=\(first | port)",
      "\($service)_PORTS=\(map(port) | join(","))"),

([.processes[].addresses // {} | del(.listen, .peer_listen) | to_entries[]] | group_by(.key)[]
    | "\(first.key | variable)=\(map(.value) | join(","))"),

(.tokens // {} | to_entries[] | "\(.key | variable)_TOKEN=\(.value)")
