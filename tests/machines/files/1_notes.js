// A collection with uploads, which anyone can read and add to.
migrate((app) => {
  const fields = [
    { type: "text", name: "text" },
    { type: "file", name: "upload" },
  ];
  const rules = { listRule: "", viewRule: "", createRule: "" };
  app.save(new Collection({ type: "base", name: "notes", fields, ...rules }));
});
