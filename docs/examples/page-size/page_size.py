"""A plugin that measures the size of a page."""


async def measure(task, tools):
    page = await tools.fetch(task.urls[0])
    return {"bytes": len(page.body)}
