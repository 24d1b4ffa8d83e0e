// A collection that anyone can list and add to.
migrate((app) => {
  const fields = [{ type: "text", name: "text" }];
  app.save(new Collection({ type: "base", name: "notes", listRule: "", createRule: "", fields }));
});
