-- The action `http-request lua.leasehold IP:PORT DOMAIN TIMEOUT` checks a request with /v1/authorize.
--
-- It sets txn.limit_verdict to allowed, over_limit or unavailable, or to down when Leasehold is unreachable or too slow.
-- After any other error the variable stays unset, so that a client cannot provoke a fail-open.

-- Only what the rules use: never the client's Authorization or cookies.
local FORWARDED_HEADERS = { "host", "x-api-key" }

local VARIABLES = {
  ["x-leasehold-verdict"] = "txn.limit_verdict",
  ["retry-after"] = "txn.limit_retry_after",
  ["ratelimit"] = "txn.limit_state",
  ["ratelimit-policy"] = "txn.limit_policy",
}

-- HAProxy finds no path in `OPTIONS *` and `GET http://host`, nor in `*login` and `login`, which some routers take for /login.
local function request_path(txn)
  local path, url = txn.sf:path(), txn.sf:url()
  if path ~= "" then
    return path
  end
  local after_scheme = url:match("^%a[%w+.-]*:(/.*)")
  if after_scheme then
    return after_scheme:match("^//") and "/" or after_scheme
  end
  return "/" .. url:match("^%*?(.*)")
end

local function build_request(txn, domain, timeout_ms)
  local lines = {
    ("GET /v1/authorize?domain=%s&timeout_ms=%s HTTP/1.1"):format(domain, timeout_ms),
    "connection: close",
    "x-forwarded-for: " .. txn.sf:src(),
    "x-original-method: " .. txn.sf:method(),
    "x-original-uri: " .. request_path(txn),
  }
  for _, name in ipairs(FORWARDED_HEADERS) do
    local value = txn.f:req_fhdr(name, 1)
    if value then
      lines[#lines + 1] = name .. ": " .. value
    end
  end
  return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

local function check(txn, address, domain, timeout)
  local timeout_ms = assert(timeout:match("^(%d+)ms$"), "write the timeout in milliseconds, such as 250ms")
  local request = build_request(txn, domain, timeout_ms)
  local socket = core.tcp()
  socket:settimeout(tonumber(timeout_ms) / 1000)
  local line = socket:connect(address) and socket:send(request) and socket:receive("*l")
  if not line then
    txn:set_var("txn.limit_verdict", "down")
  end
  while line and line ~= "" do
    local name, value = line:match("^([^:]+):%s*(.*)$")
    local variable = name and VARIABLES[name:lower()]
    if variable then
      txn:set_var(variable, value)
    end
    line = socket:receive("*l")
  end
  socket:close()
end

core.register_action("leasehold", { "http-req" }, check, 3)
